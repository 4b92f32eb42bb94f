//! A node's own in-memory file system, which can be filled to test a full disk. Slow disks are not
//! supported, because they need a device mapper or a kernel controller that not every machine has.

use super::commands::run;
use super::error::LabError;
use super::names::PREFIX;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// The file that takes up all free space.
const BALLAST: &str = "ballast";
/// Write sizes for filling: large ones first, and single bytes at the end.
const PIECES: [usize; 3] = [256 * 1024, 4 * 1024, 1];
/// The kernel's list of mounts.
const MOUNTS: &str = "/proc/self/mounts";

/// A small file system mounted on a folder. Unmounted on drop.
#[derive(Debug)]
pub(crate) struct Disk(PathBuf);

impl Disk {
    /// Mounts a file system on an empty folder. Needs root.
    pub(crate) fn mount(at: &Path, mib: u32) -> Result<Self, LabError> {
        let name = format!("{PREFIX}{}-disk", std::process::id());
        let options = format!("size={mib}m,mode=700");
        run(
            "mount",
            &["-t", "tmpfs", "-o", &options, &name, &at.to_string_lossy()],
        )?;
        Ok(Self(at.to_owned()))
    }

    /// Fills all free space. Calling it again also takes space that the node has freed since, for
    /// example from its log.
    pub(crate) fn fill(&self) -> io::Result<()> {
        let mut ballast = File::options()
            .create(true)
            .append(true)
            .open(self.0.join(BALLAST))?;
        for piece in PIECES.map(|length| vec![0; length]) {
            loop {
                match ballast.write_all(&piece) {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Whether the disk was filled.
    pub(crate) fn is_full(&self) -> bool {
        self.0.join(BALLAST).exists()
    }

    /// Frees the space again.
    pub(crate) fn free(&self) -> io::Result<()> {
        match fs::remove_file(self.0.join(BALLAST)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, because a process that is being killed may still have a file open.
        drop(run("umount", &["--lazy", &self.0.to_string_lossy()]));
    }
}

/// Unmounts the disks of dead labs. `gone` decides by a mount's name whether its lab's process has
/// exited.
pub(super) fn unmount_leftovers(gone: impl Fn(&str) -> bool) {
    let mounts = fs::read_to_string(MOUNTS).unwrap_or_default();
    let left = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let name = fields.next()?;
        let at = fields.next()?;
        gone(name).then_some(at)
    });
    for at in left {
        // The list escapes blanks and similar characters in octal. A cluster's folder has none
        // unless the user chose such a name.
        drop(run("umount", &["--lazy", at]));
    }
}
