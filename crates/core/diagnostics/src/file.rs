//! Reads text files.

use crate::diagnostic::{Diagnostic, FileError};
use crate::encoding::decode;
use crate::pem::check_pem;
use crate::toml_input::parse_toml;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a file with certificates or a key, in bytes.
const PEM_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a file with a password, a token or a URL, in bytes.
pub const SECRET_BYTES_MAX: usize = 4_096;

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

/// Reads a file with certificates or a key, and applies [`check_pem`].
pub fn read_pem(path: &Path) -> io::Result<String> {
    let invalid = |problem: String| io::Error::new(io::ErrorKind::InvalidData, problem);
    let pem = decode(&read_bytes(path, PEM_BYTES_MAX)?).map_err(|it| invalid(it.to_string()))?;
    check_pem(&pem).map_err(|problem| invalid(problem.to_owned()))?;
    Ok(pem)
}

/// Reads a file that holds one secret. White space around the secret is no part of it.
pub fn read_secret(path: &Path) -> Result<String, FileError> {
    let text = read_text(path, SECRET_BYTES_MAX)?;
    let secret = text.trim();

    let problem = if secret.is_empty() {
        "the file is empty; write the secret into it"
    } else if secret.contains(['\r', '\n']) {
        "the file has several lines; leave only the secret in it"
    } else {
        return Ok(secret.to_owned());
    };
    Err(FileError::new(path.display(), Diagnostic::new(problem)))
}

/// Reads a file that a person may have written.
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
    fn a_secret_is_one_line_without_the_space_around_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            read_secret(file.path()).map_err(|error| error.to_string())
        };

        assert_eq!(read("\u{feff} two words \r\n").unwrap(), "two words");
        for (text, cause) in [(" \n", "is empty"), ("hunter2\nmore", "several lines")] {
            let error = read(text).unwrap_err();
            assert!(
                error.contains(cause) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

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
