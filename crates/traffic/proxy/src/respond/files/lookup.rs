//! Finds files below a route's root without leaving that directory.

use crate::accept::admission::LogThrottle;
use std::cell::RefCell;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The permission bit that lets all users read a file.
const READ_BY_ALL: u32 = 0o004;
/// The permission bit that lets all users enter a directory.
const ENTERED_BY_ALL: u32 = 0o001;
const YEAR_10000_UNIX_SECONDS: i64 = 253_402_300_800;

/// A regular file or a directory, by its path without symbolic links.
pub(super) struct Entry {
    pub(super) path: PathBuf,
    pub(super) is_directory: bool,
    pub(super) length: u64,
    /// Whether an HTTP date can express its modification time, which must be in the years 1970 to
    /// 9999. `tower-http` panics at other times, so such a file is served without that library.
    pub(super) has_http_date: bool,
}

impl Entry {
    /// Denies the node's own files: those at or below a private path, and copies such as
    /// `access.log.1`.
    pub(super) fn unless_private(self, private: &[PathBuf]) -> io::Result<Self> {
        let covers = |own: &PathBuf| match self
            .path
            .as_os_str()
            .as_bytes()
            .strip_prefix(own.as_os_str().as_bytes())
        {
            Some([] | [b'/', ..]) => true,
            Some([b'.' | b'-' | b'~', rest @ ..]) => !self.is_directory && !rest.contains(&b'/'),
            _ => false,
        };
        if private.iter().any(covers) {
            Err(io::ErrorKind::PermissionDenied.into())
        } else {
            Ok(self)
        }
    }
}

/// Resolves the symbolic links in paths, whose last part need not exist yet.
pub(crate) fn real_paths(paths: &[PathBuf]) -> Vec<PathBuf> {
    let future = |path: &Path| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    paths
        .iter()
        .filter_map(|path| path.canonicalize().ok().or_else(|| future(path)))
        .collect()
}

/// Finds a decoded path below a root, and blocks meanwhile. The caller must have resolved the
/// symbolic links in `real_root`.
///
/// A link that leads out of the root counts as absent. So does a device or a pipe, which could
/// block indefinitely. A file is denied unless all users may reach it from the root and read it.
/// Otherwise a route could publish the node's keys and credentials.
pub(super) fn find(real_root: &Path, path: &str) -> io::Result<Entry> {
    let path = real_root
        .join(path.trim_start_matches('/'))
        .canonicalize()?;
    let metadata = path.metadata()?;
    let kind = metadata.file_type();
    if !path.starts_with(real_root) || !(kind.is_file() || kind.is_dir()) {
        return Err(io::ErrorKind::NotFound.into());
    }
    if kind.is_file() && metadata.mode() & READ_BY_ALL == 0 {
        return Err(io::ErrorKind::PermissionDenied.into());
    }

    // `ancestors` begins with the path itself, which needs this check only if it is a directory.
    for directory in path
        .ancestors()
        .skip(usize::from(kind.is_file()))
        .take_while(|it| it.starts_with(real_root))
    {
        if directory.metadata()?.mode() & ENTERED_BY_ALL == 0 {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
    }

    let has_http_date = (0..YEAR_10000_UNIX_SECONDS).contains(&metadata.mtime());
    Ok(Entry {
        path,
        is_directory: kind.is_dir(),
        length: metadata.len(),
        has_http_date,
    })
}

/// Returns whether a path below a root is a directory; `None` if the path is absent, leads out of
/// the root, or cannot be tested. The call blocks.
///
/// The test publishes no content, so the permissions of the file do not matter.
fn is_directory(root: &Path, path: &str) -> Option<bool> {
    use io::ErrorKind::{InvalidFilename, InvalidInput, NotADirectory, NotFound};
    static LOG: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::new);

    let path = root.join(path.trim_start_matches('/'));
    let metadata = path.canonicalize().and_then(|real| {
        if real.starts_with(root.canonicalize()?) {
            real.metadata()
        } else {
            Err(io::Error::other("a link leads out of the root"))
        }
    });

    let error = match metadata {
        Ok(metadata) => return Some(metadata.is_dir()),
        Err(error) => error,
    };

    // Any client can ask for a missing or invalid name, so only other errors deserve a warning.
    let is_absent = matches!(
        error.kind(),
        NotFound | NotADirectory | InvalidFilename | InvalidInput
    );
    if !is_absent && LOG.should_log() {
        tracing::warn!(
            ?path,
            %error,
            "a route cannot test whether a file exists, and takes it for absent; put it \
             below the root, and let the node's user enter its directories"
        );
    }
    None
}

/// A root, and a decoded path below it.
type Query = (PathBuf, String);

/// The files that the routing of one request has asked for.
///
/// Routing cannot wait for the disk. It takes an unknown file for absent, and is repeated once that
/// file is known.
#[derive(Default)]
pub(crate) struct FileLookups {
    /// Whether each path is a directory; `None` if it is absent.
    known: Vec<(Query, Option<bool>)>,
    unknown: RefCell<Vec<Query>>,
}

impl FileLookups {
    /// Whether a file or a directory is known to exist.
    pub(crate) fn exists(&self, root: &Path, path: &str, is_directory: bool) -> bool {
        let query = (root.to_owned(), path.to_owned());
        if let Some((_, found)) = self.known.iter().find(|(known, _)| *known == query) {
            return *found == Some(is_directory);
        }

        let mut unknown = self.unknown.borrow_mut();
        if !unknown.contains(&query) {
            unknown.push(query);
        }
        false
    }

    /// Whether an answer of [`Self::exists`] was a guess.
    pub(crate) fn has_guessed(&self) -> bool {
        !self.unknown.borrow().is_empty()
    }

    /// Looks up the unknown files on another thread.
    pub(crate) async fn resolve(&mut self) -> io::Result<()> {
        let unknown = self.unknown.take();
        let look = |(root, path): Query| {
            let is_directory = is_directory(&root, &path);
            ((root, path), is_directory)
        };
        let found: Vec<_> =
            tokio::task::spawn_blocking(move || unknown.into_iter().map(look).collect()).await?;
        self.known.extend(found);
        Ok(())
    }
}
