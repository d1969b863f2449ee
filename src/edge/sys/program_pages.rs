//! Keeps the parts of the program that an agent has used only once out of its resident memory.
//!
//! The kernel maps 64 KiB around each page that is touched, so starting maps most of the program. An unmapped page
//! stays in the page cache until the kernel needs the memory, and its next use costs a page fault.

#![allow(unsafe_code)]

use std::ops::Range;
use std::time::Duration;
use std::{fs, io, ptr, thread};

use rustix::mm::{Advice, madvise};

/// Time after which an agent has usually registered and run each check.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// Time between later rounds, which unmap the code of reloads, renewals and reconnections.
const PAUSE: Duration = Duration::from_secs(600);

/// Starts a thread that unmaps the program's pages from time to time. A failure only leaves them mapped.
pub(in crate::edge) fn release_periodically() {
    let _ = thread::Builder::new().name("release-pages".to_owned()).spawn(|| {
        thread::sleep(FIRST_PAUSE);
        while release().is_ok() {
            thread::sleep(PAUSE);
        }
    });
}

/// Unmaps the pages of the program's code and constants. Returns the number of mappings concerned.
fn release() -> io::Result<usize> {
    const SMAPS: &str = "/proc/self/smaps";
    let smaps = fs::read_to_string(SMAPS)?;
    let addresses = [(release as *const ()).addr(), SMAPS.as_ptr().addr()];
    let ranges: Vec<_> = addresses.into_iter().filter_map(|address| unmodified_mapping(&smaps, address)).collect();
    for range in &ranges {
        // SAFETY: the mapping lasts as long as the program. It is read-only and has no private page, so the kernel
        // restores the same bytes from the file.
        unsafe { madvise(ptr::without_provenance_mut(range.start), range.len(), Advice::LinuxDontNeed) }?;
    }
    Ok(ranges.len())
}

/// Returns the mapping around an address, if it is read-only and equal to its file. A breakpoint makes it differ.
fn unmodified_mapping(smaps: &str, address: usize) -> Option<Range<usize>> {
    let read_only_range = |line: &str| {
        let (start, rest) = line.split_once('-')?;
        let (end, _) = rest.split_once(" r-")?;
        Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
    };
    let mut lines = smaps.lines();
    let range = lines.by_ref().filter_map(read_only_range).find(|range| range.contains(&address))?;
    let is_zero = |name| lines.clone().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()) == Some("0");
    ["Anonymous:", "Private_Hugetlb:", "Swap:"].into_iter().all(is_zero).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_goes_on_without_its_pages() {
        assert_eq!(release().unwrap(), 2);
    }

    #[test]
    fn a_mapping_that_may_differ_from_its_file_is_kept() {
        for (mode, private, swapped, is_released) in
            [("r-xp", 0, 0, true), ("rw-p", 0, 0, false), ("r-xp", 4, 0, false), ("r--p", 0, 4, false)]
        {
            let sizes = format!("Anonymous: {private} kB\nPrivate_Hugetlb: 0 kB\nSwap: {swapped} kB\n");
            let smaps = format!("1000-3000 {mode} 0 fe:00 7 /a r-b\n{sizes}");
            assert_eq!(unmodified_mapping(&smaps, 0x2000), is_released.then_some(0x1000..0x3000));
            assert_eq!(unmodified_mapping(&smaps, 0x3000), None);
        }
    }
}
