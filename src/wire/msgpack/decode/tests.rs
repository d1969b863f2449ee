//! Tests of the input that the decoder accepts and rejects.

use proptest::prelude::*;

use super::*;
use crate::wire::msgpack::Encoder;

// R1.105: any integer family for any integer field, nil for zero.
#[test]
fn integers_of_any_family_are_read() {
    for (bytes, value) in [
        (&b"\xc0"[..], 0i128),
        (b"\x7f", 127),
        (b"\xff", -1),
        (b"\xcc\xff", 255),
        (b"\xcd\xff\xff", 65_535),
        (b"\xce\xff\xff\xff\xff", 4_294_967_295),
        (b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff", i128::from(u64::MAX)),
        (b"\xd0\x80", -128),
        (b"\xd1\x80\x00", -32_768),
        (b"\xd2\x80\x00\x00\x00", -2_147_483_648),
        (b"\xd3\x80\x00\x00\x00\x00\x00\x00\x00", i128::from(i64::MIN)),
        (b"\xd3\x00\x00\x00\x00\x00\x00\x00\x05", 5),
    ] {
        let mut d = Decoder::new(bytes);
        assert_eq!(d.integer(), Ok(value), "{bytes:02x?}");
        assert!(d.at_end());
        assert_eq!(Decoder::new(bytes).u64().ok(), u64::try_from(value).ok());
        assert_eq!(Decoder::new(bytes).i64().ok(), i64::try_from(value).ok());
        assert_eq!(Decoder::new(bytes).f64(), Ok(value as f64));
    }
}

#[test]
fn strings_of_any_family_are_read() {
    for bytes in [
        &b"\xa3abc"[..],
        b"\xd9\x03abc",
        b"\xda\x00\x03abc",
        b"\xdb\x00\x00\x00\x03abc",
        b"\xc4\x03abc",
        b"\xc5\x00\x03abc",
        b"\xc6\x00\x00\x00\x03abc",
    ] {
        assert_eq!(Decoder::new(bytes).str(), Ok("abc"), "{bytes:02x?}");
        for cut in 0..bytes.len() {
            let mut d = Decoder::new(&bytes[..cut]);
            assert!(d.bytes().is_err() && d.position() == 0);
        }
    }
    assert_eq!(Decoder::new(b"\xc0").str(), Ok(""));
    assert_eq!(Decoder::new(b"\xa2\xfe\xff").bytes(), Ok(&b"\xfe\xff"[..]));
    assert!(Decoder::new(b"\xa2\xfe\xff").str().is_err());
}

// The text and the position that a Go peer sends (captured: error_bad_body), where 34 bytes of head came before.
#[test]
fn errors_are_worded_as_the_go_codec_words_them() {
    let mut d = Decoder::with_base(b"\x81\xa6Region\x81\xa1x\x01", 34);
    assert_eq!((d.map().unwrap(), d.bytes().unwrap()), (Some(1), &b"Region"[..]));
    let text = "msgpack decode error [pos 43]: invalid byte descriptor for decoding bytes, got: 0x81";
    assert_eq!(d.str().unwrap_err().to_string(), text);
    assert_eq!(Decoder::new(b"").u64().unwrap_err().to_string(), "msgpack decode error [pos 0]: EOF");
}

#[test]
fn element_count_beyond_the_input_is_refused() {
    for bytes in [&b"\xdd\xff\xff\xff\xff\x01"[..], b"\x92\x01", b"\xdc\x00\x02\x01"] {
        assert!(Decoder::new(bytes).array().is_err(), "{bytes:02x?}");
    }
    for bytes in [&b"\xdf\xff\xff\xff\xff\x01"[..], b"\x81\x01", b"\x82\x01\x02\x03"] {
        assert!(Decoder::new(bytes).map().is_err(), "{bytes:02x?}");
        assert!(Decoder::new(bytes).raw().is_err(), "{bytes:02x?}");
    }
    assert_eq!(Decoder::new(b"\xc0").map(), Ok(None));
    assert_eq!(Decoder::new(b"\xde\x00\x01\x01\x02").map(), Ok(Some(1)));
}

// R1.105: 8 Mi nils cost no more than themselves.
#[test]
fn arguments_are_decoded_in_memory_of_their_own_size() {
    use super::super::{Msg, Raw};
    fn decode<T: Msg>(element: &[u8], count: u32) -> Result<Vec<T>> {
        let bytes = [&[0xdd][..], &count.to_be_bytes(), &element.repeat(count as usize)].concat();
        assert!(Vec::<T>::from_bytes(&bytes).is_ok(), "others have no limit");
        Vec::decode(&mut Decoder::new(&bytes).within_own_size())
    }
    let id = b"\xd9\x24a1b2c3d4-0001-0002-0003-00000000abcd";
    assert_eq!(decode::<String>(id, 100_000).unwrap().len(), 100_000);
    assert_eq!(decode::<String>(b"\xc0", 40_000).unwrap().len(), 40_000, "few of anything are no harm");
    for (element, count) in [(&b"\xc0"[..], 400_000), (b"\xa0", 400_000), (b"\xa1x", 400_000)] {
        assert_eq!(decode::<String>(element, count).unwrap_err().what, "too many elements");
    }
    assert_eq!(decode::<Raw>(b"\xc0", 400_000).unwrap_err().what, "too many elements");
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic_and_errors_do_not_move(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        let _ = Decoder::new(&bytes).kind();
        macro_rules! hold {
            ($($read:ident)*) => {$({
                let mut d = Decoder::new(&bytes);
                match d.$read() {
                    Ok(_) => prop_assert!(d.position() <= bytes.len()),
                    Err(_) => prop_assert_eq!(d.position(), 0),
                }
            })*};
        }
        hold!(nil bool u64 i64 f64 bytes str array map raw skip);
    }

    #[test]
    fn values_round_trip(unsigned: u64, signed: i64, float: f64, text: String, raw: Vec<u8>) {
        let mut e = Encoder::new();
        e.array(5);
        e.u64(unsigned);
        e.i64(signed);
        e.f64(float);
        e.str(&text);
        e.bytes(&raw);
        let mut d = Decoder::new(&e.out);
        prop_assert_eq!(d.array(), Ok(Some(5)));
        prop_assert_eq!(d.u64(), Ok(unsigned));
        prop_assert_eq!(d.i64(), Ok(signed));
        prop_assert_eq!(d.f64().map(f64::to_bits), Ok(float.to_bits()));
        prop_assert_eq!(d.str(), Ok(text.as_str()));
        prop_assert_eq!(d.bytes(), Ok(raw.as_slice()));
        prop_assert!(d.at_end());
    }
}
