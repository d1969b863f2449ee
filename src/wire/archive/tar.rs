//! The headers and the padding of a tar file.
//!
//! Source: POSIX.1-1988 (ustar).

/// The greatest number in eleven octal digits; no state is that long.
const OCTAL_MAX: u64 = (1 << 33) - 1;
/// Bytes of a tar block.
pub(super) const BLOCK: usize = 512;

/// Returns the tar header of a regular file with mode 0600 and modification time 0.
pub(super) fn header(name: &str, size: u64) -> [u8; BLOCK] {
    header_at(name, size, 0)
}

/// Like [`header`], with a modification time.
pub(super) fn header_at(name: &str, size: u64, unix_seconds: u64) -> [u8; BLOCK] {
    let mut block = [0; BLOCK];
    let mut put = |at: usize, text: &str| block[at..at + text.len()].copy_from_slice(text.as_bytes());
    put(0, name);
    put(100, "0000600\0");
    put(108, "0000000\0");
    put(116, "0000000\0");
    put(124, &format!("{:011o}\0", size.min(OCTAL_MAX)));
    put(136, &format!("{:011o}\0", unix_seconds.min(OCTAL_MAX)));
    put(148, "        ");
    put(156, "0");
    put(257, "ustar\x0000");
    let sum = checksum(&block);
    block[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    block
}

/// Returns the sum of a header's bytes, counting the checksum field as spaces.
pub(super) fn checksum(block: &[u8; BLOCK]) -> u64 {
    let byte = |(at, byte): (usize, &u8)| u64::from(if (148..156).contains(&at) { b' ' } else { *byte });
    block.iter().enumerate().map(byte).sum()
}

/// Zeros up to the next block.
pub(super) fn padding(size: u64) -> &'static [u8] {
    const ZEROS: [u8; BLOCK] = [0; BLOCK];
    let over = usize::try_from(size % BLOCK as u64).unwrap_or(0);
    if over == 0 { &[] } else { &ZEROS[over..] }
}

/// A number of a tar header: octal digits, then a space or a NUL.
pub(super) fn octal(field: &[u8]) -> Option<u64> {
    let end = field.iter().position(|byte| matches!(byte, 0 | b' ')).unwrap_or(field.len());
    let digits = std::str::from_utf8(&field[..end]).ok().filter(|text| !text.is_empty())?;
    if !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    u64::from_str_radix(digits, 8).ok()
}
