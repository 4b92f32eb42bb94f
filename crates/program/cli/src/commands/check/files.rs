//! Checks the files with secrets, the host's specification, and the directories that routes
//! publish.

use super::findings::Findings;
use std::path::Path;
use twinsite_diagnostics::{one_line, read_text};
use twinsite_model::spec::{RouteSpec, matches_wildcards};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::founding;
use twinsite_node_config::known_spec::KnownSpec;

/// Maximum size of a file with a password, token or URL.
const SECRET_BYTES_MAX: usize = 4_096;

pub(super) fn check_files(loaded: &HostConfig) -> Findings {
    Findings {
        problems: loaded
            .node
            .secret_files()
            .iter()
            .filter_map(|path| unusable_secret(path))
            .chain(KnownSpec::foreign_data(&loaded.node))
            .collect(),
        warnings: loaded
            .spec
            .routes
            .iter()
            .filter_map(published_dot_file)
            .chain(KnownSpec::ignored_file(&loaded.node))
            .chain(founding::advice_for_empty_host(&loaded.node))
            .collect(),
    }
}

/// Judges only the content, because the service may have access to files that this user lacks.
fn unusable_secret(path: &Path) -> Option<String> {
    path.is_file().then(|| std::fs::File::open(path).ok())??;
    Some(read_text(path, SECRET_BYTES_MAX).err()?.to_string())
}

fn published_dot_file(route: &RouteSpec) -> Option<String> {
    let files = route.files.as_ref()?;
    let is_hidden = |name: &str| {
        files
            .hide
            .iter()
            .any(|it| matches_wildcards(it.trim_start_matches('/'), name))
    };

    let names = files
        .root
        .read_dir()
        .ok()?
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<_> = names
        .filter(|name| name.starts_with('.') && name != ".well-known" && !is_hidden(name))
        .collect();
    names.sort();

    let names = one_line(&names.join(", "));
    (!names.is_empty()).then(|| {
        format!(
            "route `{}` publishes hidden files ({names}); add them to `files.hide`",
            route.name
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_published_dot_file_is_named() {
        let root = tempfile::tempdir().unwrap();
        for name in [".env", ".git", ".well-known", "index.html"] {
            std::fs::write(root.path().join(name), "").unwrap();
        }

        let route = format!(
            "name = 'a'\nfiles = {{ root = '{}', hide = ['/.git'] }}",
            root.path().display()
        );
        assert!(
            published_dot_file(&toml::from_str(&route).unwrap())
                .unwrap()
                .contains("(.env)")
        );
    }

    #[test]
    fn the_fault_of_a_secret_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let problem = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            unusable_secret(file.path())
        };
        assert_eq!(problem(&[b'a'; 4_096]), None);
        assert!(problem(&[b'a'; 4_097]).unwrap().contains("4096 bytes"));
        assert!(problem(b"\xff\xfea\0").unwrap().contains("UTF-16"));
    }
}
