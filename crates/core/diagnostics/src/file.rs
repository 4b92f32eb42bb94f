//! Reads text files.

use crate::diagnostic::{Diagnostic, FileError};
use crate::encoding::decode;
use crate::pem::tidy_pem;
use crate::toml_input::parse_toml;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a file with certificates or a key, in bytes.
pub const PEM_BYTES_MAX: usize = 1 << 20;

/// Reads a file. Stops one byte after the limit, because pipes and devices have no size.
pub fn read_bytes(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        let message = format!("the file is larger than the limit of {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads a file with certificates or a key, and applies [`tidy_pem`].
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let tidy = tidy_pem(&String::from_utf8_lossy(&read_bytes(path, PEM_BYTES_MAX)?));
    tidy.map(String::into_bytes)
        .map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, problem))
}

pub fn read_text(path: &Path, bytes_max: usize) -> Result<String, FileError> {
    let failed = |diagnostic| FileError::new(path.display(), diagnostic);
    let bytes = read_bytes(path, bytes_max).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::FileTooLarge => "check the path, or shorten the file",
            _ => "check that the path is right and that this user may read it",
        };
        failed(Diagnostic::new(format!("{error}; {remedy}")))
    })?;
    decode(&bytes).map_err(failed)
}

pub fn read_toml<T: DeserializeOwned>(path: &Path, bytes_max: usize) -> Result<T, FileError> {
    parse_toml(&read_text(path, bytes_max)?)
        .map_err(|diagnostic| FileError::new(path.display(), diagnostic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused_at_the_limit() {
        let error = read_text(Path::new("/dev/zero"), 100)
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with("/dev/zero: the file is larger than the limit of 100 bytes"),
            "{error}"
        );
        assert_eq!(read_text(Path::new("/dev/null"), 0).unwrap(), "");
        assert_eq!(
            read_pem(Path::new("/dev/zero")).unwrap_err().kind(),
            io::ErrorKind::FileTooLarge
        );
    }
}
