//! Measures the free space of the data directory's disk, and reserves space for the database.

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use twinsite_consensus::RedbDisk;

const MIB: u64 = 1 << 20;
/// Free bytes below which space is low. A small disk must also be 90 % full.
const LOW_BYTES: u64 = 256 * MIB;
/// Free bytes below which a disk is full. A small disk must also be 99 % full.
const FULL_BYTES: u64 = MIB;
/// Bytes by which the database can grow on a full disk.
const RESERVE_BYTES: u64 = 4 * MIB;
/// Size of the smallest disk that gets a reserve.
const RESERVING_DISK_BYTES: u64 = 8 * RESERVE_BYTES;

/// The amount of free space on a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum FreeSpace {
    #[default]
    Enough,
    Low,
    Exhausted,
}

impl FreeSpace {
    fn of(free: u64, size: u64) -> Self {
        if free < FULL_BYTES.min(size / 100) {
            Self::Exhausted
        } else if free < LOW_BYTES.min(size / 10) {
            Self::Low
        } else {
            Self::Enough
        }
    }
}

/// Renews the reserve, and returns the free space. A disk that states no size has enough.
pub(super) fn maintain(directory: &Path) -> FreeSpace {
    let Ok(disk) = statvfs(directory) else {
        return FreeSpace::Enough;
    };
    let size = disk.f_blocks.saturating_mul(disk.f_frsize);
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);

    if size >= RESERVING_DISK_BYTES
        && let Err(error) = reserve(&directory.join(RedbDisk::FILE))
    {
        tracing::debug!(%error, "disk space could not be reserved");
    }
    FreeSpace::of(free, size)
}

/// Allocates the holes of a file and blocks beyond its end, without a change of its content.
///
/// A separate ballast file would not do: the program that has filled the disk would also take the
/// space that its deletion frees.
fn reserve(path: &Path) -> io::Result<()> {
    let metadata = path.metadata()?;
    let wanted = metadata.len() + RESERVE_BYTES;
    let allocated = metadata.blocks() * 512;
    if allocated < wanted {
        let file = File::options().write(true).open(path)?;
        fallocate(&file, FallocateFlags::KEEP_SIZE, 0, wanted)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_well_filled_nor_a_small_disk_is_low() {
        for (free_mib, size_mib, expected) in [
            (1_000, 500_000, FreeSpace::Enough),
            (200, 500_000, FreeSpace::Low),
            (0, 500_000, FreeSpace::Exhausted),
            (12, 16, FreeSpace::Enough),
            (1, 16, FreeSpace::Low),
            (0, 0, FreeSpace::Enough),
        ] {
            let found = FreeSpace::of(free_mib * MIB, size_mib * MIB);
            assert_eq!(found, expected, "{free_mib} of {size_mib} MiB");
        }
    }

    #[test]
    fn the_reserve_takes_blocks_and_keeps_the_content() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(RedbDisk::FILE);
        std::fs::write(&path, "entries").unwrap();

        maintain(folder.path());
        assert!(path.metadata().unwrap().blocks() * 512 > RESERVE_BYTES);
        assert_eq!(std::fs::read(&path).unwrap(), b"entries");
    }
}
