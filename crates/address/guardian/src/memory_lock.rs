//! Keeps the guardian's memory resident, so that no kill waits for a disk.

use rustix::mm::{MlockAllFlags, mlockall};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

/// Locks the code of this process, and all memory that it uses from now on.
pub(super) fn lock_memory() -> io::Result<()> {
    // The allocator reserves a gigabyte of addresses. Without `ONFAULT`, all of it would be filled.
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?;

    // A page is now locked at its first use, so the code that has not run yet is read once.
    let mut memory = File::open("/proc/self/mem")?;
    let mappings = fs::read("/proc/self/maps")?;
    for range in String::from_utf8_lossy(&mappings)
        .lines()
        .filter_map(file_range)
    {
        memory.seek(SeekFrom::Start(range.start))?;
        let mut mapping = memory.by_ref().take(range.end - range.start);
        io::copy(&mut mapping, &mut io::sink())?;
    }
    Ok(())
}

/// Returns the addresses in a line of `/proc/self/maps`, if they map a file and are readable.
fn file_range(line: &str) -> Option<Range<u64>> {
    let mut fields = line.split_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let is_readable = fields.next()?.starts_with('r');
    let is_file = fields.nth(3)?.starts_with('/');

    let address = |text| u64::from_str_radix(text, 16).ok();
    (is_readable && is_file).then_some(address(start)?..address(end)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readable_mappings_of_files_are_read() {
        let cases = [
            (
                "1000-3000 r-xp 00000000 fe:00 77 /bin/a b",
                Some(0x1000..0x3000),
            ),
            ("1000-3000 ---p 00000000 fe:00 77 /lib/libc.so.6", None),
            ("1000-40001000 rw-p 00000000 00:00 0", None),
            ("1000-40001000 rw-p 00000000 00:00 0 [anon:mimalloc]", None),
        ];
        for (line, range) in cases {
            assert_eq!(file_range(line), range, "{line}");
        }
    }
}
