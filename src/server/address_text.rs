//! Formats the addresses of callers, which every forwarded or audited call needs.

use std::net::{SocketAddr, SocketAddrV4};

use crate::base::ascii::push_decimal;

/// Appends an address as `Display` writes it, in a fraction of the time.
pub(super) fn push_ipv4_address(out: &mut Vec<u8>, address: SocketAddrV4) {
    for (octet, separator) in address.ip().octets().into_iter().zip(*b"...:") {
        push_decimal(out, octet.into());
        out.push(separator);
    }
    push_decimal(out, address.port().into());
}

/// Returns the same as `to_string`, and is faster for IPv4.
pub(super) fn address_text(address: SocketAddr) -> String {
    let SocketAddr::V4(v4) = address else { return address.to_string() };
    let mut text = Vec::with_capacity("255.255.255.255:65535".len());
    push_ipv4_address(&mut text, v4);
    String::from_utf8(text).expect("digits and separators are ASCII")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_text_is_that_of_the_standard_library() {
        for text in ["0.0.0.0:0", "127.10.0.1:4646", "255.255.255.255:65535", "[::1]:80"] {
            assert_eq!(super::address_text(text.parse().unwrap()), text);
        }
    }
}
