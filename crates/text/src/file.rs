//! Reads text files.

use crate::diagnostic::{Diagnostic, FileError};
use crate::encoding::decode;
use crate::toml_input::parse_toml;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Reads a text file. Stops one byte after the limit, because pipes and devices have no size.
pub fn read_text(path: &Path, bytes_max: usize) -> Result<String, FileError> {
    let failed = |diagnostic| FileError::new(path.display(), diagnostic);
    let mut bytes = Vec::new();
    if let Err(error) =
        File::open(path).and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes))
    {
        let message = format!("{error}; check that the path is right and that this user may read it");
        return Err(failed(Diagnostic::new(message)));
    }
    if bytes.len() > bytes_max {
        let message = format!(
            "the file is larger than the limit of {bytes_max} bytes; check the path, or shorten the file"
        );
        return Err(failed(Diagnostic::new(message)));
    }
    decode(&bytes).map_err(failed)
}

/// Reads and parses a TOML file.
pub fn read_toml<T: DeserializeOwned>(path: &Path, bytes_max: usize) -> Result<T, FileError> {
    parse_toml(&read_text(path, bytes_max)?).map_err(|diagnostic| FileError::new(path.display(), diagnostic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused_at_the_limit() {
        let error = read_text(Path::new("/dev/zero"), 100).unwrap_err().to_string();
        assert!(error.starts_with("/dev/zero: the file is larger than the limit of 100 bytes"), "{error}");
        assert_eq!(read_text(Path::new("/dev/null"), 0).unwrap(), "");
    }
}
