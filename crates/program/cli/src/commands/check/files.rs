//! Checks the files with secrets, and the host's specification.

use super::findings::Findings;
use std::path::Path;
use twinsite_diagnostics::{SECRET_BYTES_MAX, read_text};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::founding;
use twinsite_node_config::known_spec::KnownSpec;

pub(super) fn check_files(loaded: &HostConfig) -> Findings {
    Findings {
        problems: loaded
            .node
            .secret_files()
            .iter()
            .filter_map(|path| unusable_secret(path))
            .chain(KnownSpec::foreign_data(&loaded.node))
            .collect(),
        warnings: KnownSpec::ignored_file(&loaded.node)
            .into_iter()
            .chain(founding::advice_for_empty_host(&loaded.node))
            .collect(),
    }
}

/// Judges only the content, because the service may have access to files that this user lacks.
fn unusable_secret(path: &Path) -> Option<String> {
    path.is_file().then(|| std::fs::File::open(path).ok())??;
    Some(read_text(path, SECRET_BYTES_MAX).err()?.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fault_of_a_secret_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let problem = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            unusable_secret(file.path())
        };
        assert_eq!(problem(&[b'a'; 4_096]), None);
        assert!(problem(&[b'a'; 4_097]).unwrap().contains("4096 bytes"));
        assert!(problem(b"a\0b\0").unwrap().contains("UTF-8"));
    }
}
