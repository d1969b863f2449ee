//! The records that describe a machine: its metadata as TXT records, and the name of its address as a PTR record.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use domain::base::iana::Rtype;
use domain::rdata::{Ptr, Txt};

use crate::wire::body::catalog::Target;

use super::answer::{ASKED, AddressRecord, RECORD_BYTES, Record, address_bytes, encode_host, is_host, name};
use super::{Question, Zone};

/// The start of a key whose value alone is the text of its record, as in Consul.
const BARE_PREFIX: &str = "rfc1035-";

/// Returns the address that these labels in lower case, without the root, stand for in a reverse zone.
pub(super) fn reversed_address(labels: &[&[u8]]) -> Option<IpAddr> {
    let number = |label: &[u8], radix| u8::from_str_radix(str::from_utf8(label).ok()?, radix).ok();
    match labels {
        [d, c, b, a, b"in-addr", b"arpa"] => {
            Some(Ipv4Addr::new(number(a, 10)?, number(b, 10)?, number(c, 10)?, number(d, 10)?).into())
        }
        [digits @ .., b"ip6", b"arpa"] if digits.len() == 32 && digits.iter().all(|digit| digit.len() == 1) => {
            let bits =
                digits.iter().rev().try_fold(0_u128, |bits, digit| Some((bits << 4) | u128::from(number(digit, 16)?)));
            bits.map(|bits| Ipv6Addr::from_bits(bits).into())
        }
        _ => None,
    }
}

/// Returns `KEY=VALUE` with the quoting of RFC 1464.
fn attribute(key: &str, value: &str) -> String {
    if key.get(..BARE_PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(BARE_PREFIX)) {
        return value.to_owned();
    }
    let key = key.replace('`', "``").replace('=', "`=");
    let (rest, inner) = (key.trim_start_matches(' '), key.trim_matches(' '));
    let [before, after] = [key.len() - rest.len(), rest.len() - inner.len()].map(|spaces| "` ".repeat(spaces));
    format!("{before}{inner}{after}={}", value.replace('`', "``"))
}

impl Question {
    /// Returns the answer to a question for TXT or ANY about a node that has metadata, unless it needs a CNAME.
    pub(crate) fn metadata(&self, zone: Zone<'_>, node: Target<'_>, meta: &[(&str, &str)]) -> Option<Vec<u8>> {
        let address = match (self.kind, node) {
            _ if meta.is_empty() => return None,
            (Rtype::TXT, _) => None,
            (Rtype::ANY, Target::Address(address)) => Some(address),
            _ => return None,
        };
        let encoded = |(key, value): &(&str, &str)| Txt::<Vec<u8>>::build_from_slice(attribute(key, value).as_bytes());
        let texts: Vec<_> = meta.iter().filter_map(|pair| encoded(pair).ok()).collect();
        let sizes = address.map(address_bytes).into_iter().chain(texts.iter().map(Txt::len));
        let fitting = self.fitting(sizes.map(|bytes| ASKED.len() + RECORD_BYTES + bytes));
        let count = fitting.saturating_sub(address.iter().count());
        // Unlike instances, these records cannot stand in for each other, so the client must learn that some are missing.
        Some(self.records(Zone { truncates: true, ..zone }, count < texts.len(), |mut answers| {
            address.iter().try_for_each(|address| answers.push(AddressRecord(ASKED, *address, zone.ttl_seconds)))?;
            texts.into_iter().take(count).try_for_each(|text| answers.push(Record(ASKED, text, zone.ttl_seconds)))?;
            Ok(answers.additional())
        }))
    }

    /// Returns the PTR record to `owner`, such as `db.service`, unless that is empty or cannot be a host name.
    pub(crate) fn pointer(&self, zone: Zone<'_>, owner: &str) -> Option<Vec<u8>> {
        let host = encode_host(&Some([owner, &zone.suffix()].concat()).filter(|host| is_host(host))?);
        Some(self.records(zone, false, |mut answers| {
            answers.push(Record(ASKED, Ptr::new(name(&host)), zone.ttl_seconds)).map(|()| answers.additional())
        }))
    }
}
