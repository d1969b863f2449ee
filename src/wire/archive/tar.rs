//! The headers and the padding of a tar file.
//!
//! Source: POSIX.1-1988 (ustar).

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;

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

/// Returns the regular files of any tar archive, compressed with gzip or not, whose last name component is wanted.
///
/// # Errors
/// The archive cannot be read or is malformed, or the wanted files have more than 1 MiB together.
pub(crate) fn small_files(
    mut source: impl BufRead,
    is_wanted: impl Fn(&str) -> bool,
) -> io::Result<Vec<(String, Vec<u8>)>> {
    let malformed = || io::Error::other("it is not a whole tar archive");
    let is_compressed = source.fill_buf()?.starts_with(&[0x1f, 0x8b]);
    let mut source: Box<dyn Read> = if is_compressed { Box::new(GzDecoder::new(source)) } else { Box::new(source) };
    let (mut files, mut block, mut room) = (Vec::new(), [0; BLOCK], 1u64 << 20);
    loop {
        source.read_exact(&mut block).map_err(|_| malformed())?;
        if block == [0; BLOCK] {
            return Ok(files);
        }
        let size = octal(&block[124..136]).filter(|_| octal(&block[148..156]) == Some(checksum(&block)));
        let size = size.ok_or_else(malformed)?;
        let path = block[..100].split(|byte| *byte == 0).next().unwrap_or_default();
        let name = String::from_utf8_lossy(path.rsplit(|byte| *byte == b'/').next().unwrap_or_default());
        let mut entry = (&mut source).take(size + padding(size).len() as u64);
        if matches!(block[156], 0 | b'0') && is_wanted(&name) {
            room = room.checked_sub(size + BLOCK as u64).ok_or_else(|| io::Error::other("its files are too large"))?;
            let mut bytes = Vec::new();
            (&mut entry).take(size).read_to_end(&mut bytes)?;
            files.push((name.into_owned(), bytes));
        }
        io::copy(&mut entry, &mut io::sink())?;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn wanted_files_are_found_and_a_cut_archive_is_refused(body: Vec<u8>, cut in 0..2560usize, noise: Vec<u8>) {
            let file = |name| [&header(name, body.len() as u64)[..], &body, padding(body.len() as u64)].concat();
            let archive = [file("a/other"), file("a/b/key"), vec![0; BLOCK]].concat();
            let read = |bytes: &[u8]| small_files(bytes, |name| name == "key").ok();
            prop_assert_eq!(read(&archive), Some(vec![("key".to_owned(), body.clone())]));
            prop_assert!(read(&archive[..cut.min(archive.len() - 1)]).is_none() && read(&noise).is_none());
        }
    }
}
