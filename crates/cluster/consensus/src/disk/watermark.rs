//! The number of the newest commit, stored in a separate file.
//!
//! The database keeps two commits and one bit that marks the newer one. If that bit flipped, the
//! database would open at the previous commit and silently lose an acknowledged entry. Each commit
//! number is therefore also written here, without a sync. It is exact after a process crash and may
//! lag after a power failure. Lagging is harmless, because only a database that is older than the
//! watermark is rejected.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Offsets of the two slots. They share one sector, so that a power failure leaves each either old
/// or new.
const PLACES: [u64; 2] = [0, 64];
const SIZE: usize = 12;

pub(super) struct Watermark(File);

impl Watermark {
    /// Creates the file with the number zero. The caller makes it durable together with its
    /// directory.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)?;
        let watermark = Self(file);
        watermark.write_at(PLACES[0], 0)?;
        watermark.write_at(PLACES[1], 0)?;
        watermark.0.sync_all()?;
        Ok(watermark)
    }

    /// Opens the file and reads the number. Returns `None` as the number if neither slot is valid.
    pub(super) fn open(path: &Path) -> io::Result<(Self, Option<u64>)> {
        let file = File::options().read(true).write(true).open(path)?;
        let watermark = Self(file);
        let newest = PLACES
            .iter()
            .filter_map(|place| watermark.read_at(*place))
            .max();
        Ok((watermark, newest))
    }

    /// Records a commit number without a sync; see the module documentation.
    pub(super) fn record(&self, commit: u64) -> io::Result<()> {
        self.write_at(PLACES[(commit % 2) as usize], commit)
    }

    /// Syncs the number to disk. Used when latency does not matter.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write_at(&self, place: u64, commit: u64) -> io::Result<()> {
        let mut bytes = [0; SIZE];
        bytes[..8].copy_from_slice(&commit.to_le_bytes());
        bytes[8..].copy_from_slice(&crc32c::crc32c(&commit.to_le_bytes()).to_le_bytes());
        self.0.write_all_at(&bytes, place)
    }

    fn read_at(&self, place: u64) -> Option<u64> {
        let mut bytes = [0; SIZE];
        self.0.read_exact_at(&mut bytes, place).ok()?;
        let (number, sum) = bytes.split_first_chunk::<8>()?;
        (crc32c::crc32c(number).to_le_bytes() == *sum).then_some(u64::from_le_bytes(*number))
    }
}
