//! Writes the files that commands create.

use std::io;
use std::path::Path;
use twinsite_atomic_file::Draft;

pub(crate) fn write_atomically(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    Draft::new(path, text, mode)?.publish_durably()
}
