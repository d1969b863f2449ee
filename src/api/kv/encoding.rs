//! Decodes values from base64 as Consul does, in transactions and in `consul kv`.

use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};

const DECODER: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// Decodes what Go's `base64.StdEncoding` accepts: it needs the padding, and ignores line breaks and the unused bits of
/// the last digit.
pub(crate) fn decode_value(text: &[u8]) -> Option<Vec<u8>> {
    let without_breaks = || text.iter().copied().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect::<Vec<u8>>();
    DECODER.decode(text).or_else(|_| DECODER.decode(without_breaks())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_accepted_and_refused_as_in_go() {
        for text in ["aGkhIQ==", "aGkh\nIQ==\n", "\r\na\rGkhIQ\n=\r\n=", "aGkhIR=="] {
            assert_eq!(decode_value(text.as_bytes()).as_deref(), Some(&b"hi!!"[..]), "{text:?}");
        }
        assert_eq!(decode_value(b"\n"), Some(Vec::new()));
        for text in ["aGk", "aQ=", "aG k=", "aGk=\t", "aQ==\naQ==", "-_-_", "a===", "="] {
            assert_eq!(decode_value(text.as_bytes()), None, "{text:?}");
        }
    }
}
