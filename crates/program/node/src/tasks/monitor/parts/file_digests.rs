//! Digests of the directories from which routes serve static files.

use super::DigestKey;
use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use twinsite_model::ClusterSpec;

/// Number of entries below a directory that are compared. A larger tree is not compared.
const ENTRIES_MAX: usize = 5_000;
/// Size up to which a file's content counts. Of a larger file, only the size does.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The same limit for the sum of a directory's files.
const TOTAL_BYTES_MAX: u64 = 64 << 20;

/// Metadata that changes with a file's content, even if a build has reset its time.
type FileStamp = (u64, i64, i64);
type Contents = BTreeMap<PathBuf, (FileStamp, Vec<u8>)>;

/// Remembers the digest of each file until the file changes. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct FileDigests(Arc<Mutex<Contents>>);

impl FileDigests {
    /// Returns a digest of the files below each `files.root` that is readable and small enough. It
    /// blocks.
    pub(crate) fn of_roots(&self, spec: &ClusterSpec, key: &DigestKey) -> BTreeMap<PathBuf, u64> {
        let files = spec.routes.iter().filter_map(|route| route.files.as_ref());
        self.of(files.map(|it| it.root.as_path()).collect(), key)
    }

    fn of(&self, roots: BTreeSet<&Path>, key: &DigestKey) -> BTreeMap<PathBuf, u64> {
        let mut known = self.0.lock();
        let mut reading = Reading {
            before: std::mem::take(&mut known),
            now: Contents::new(),
        };

        let digests = roots.into_iter().filter_map(|root| {
            let listing = reading.listing(root)?;
            Some((root.to_owned(), key.digest(&listing)))
        });
        let digests = digests.collect();
        *known = reading.now;
        digests
    }
}

/// One pass over the directories.
struct Reading {
    before: Contents,
    now: Contents,
}

impl Reading {
    /// Returns the name, the size and the digest of each file below a directory.
    fn listing(&mut self, root: &Path) -> Option<Vec<u8>> {
        let mut listing = Vec::new();
        let mut bytes_left = TOTAL_BYTES_MAX;

        for (path, metadata) in files_below(root)? {
            listing.extend(path.strip_prefix(root).ok()?.as_os_str().as_bytes());
            listing.push(0);
            listing.extend(metadata.len().to_be_bytes());

            if metadata.is_symlink() {
                listing.extend(fs::read_link(&path).ok()?.as_os_str().as_bytes());
            } else if metadata.is_file() && metadata.len() <= FILE_BYTES_MAX.min(bytes_left) {
                bytes_left -= metadata.len();
                listing.extend(self.content_digest(path, &metadata));
            }
        }
        Some(listing)
    }

    /// A file that the node cannot read has an empty digest, because no client gets it either.
    fn content_digest(&mut self, path: PathBuf, metadata: &Metadata) -> Vec<u8> {
        let stamp = (metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
        let known = self.before.remove(&path).filter(|(then, _)| *then == stamp);

        let read = || fs::read(&path).map(|content| digest(&SHA256, &content).as_ref().to_vec());
        let found = known.map_or_else(|| read().unwrap_or_default(), |(_, digest)| digest);
        self.now.insert(path, (stamp, found.clone()));
        found
    }
}

/// Whether the proxy serves no file by this name. Such files are each host's own.
fn is_hidden(name: &OsStr) -> bool {
    name.as_bytes().starts_with(b".") && name != ".well-known"
}

/// Lists the files below a directory, except the hidden ones.
fn files_below(root: &Path) -> Option<BTreeMap<PathBuf, Metadata>> {
    let mut folders = vec![root.to_owned()];
    let mut files = BTreeMap::new();
    let mut entries = 0;

    while let Some(folder) = folders.pop() {
        let all = folder.read_dir().ok()?.flatten();
        for entry in all.filter(|entry| !is_hidden(&entry.file_name())) {
            entries += 1;
            if entries > ENTRIES_MAX {
                return None;
            }

            let metadata = entry.metadata().ok()?;
            if metadata.is_dir() {
                folders.push(entry.path());
            } else {
                files.insert(entry.path(), metadata);
            }
        }
    }
    Some(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_follows_names_contents_and_the_key_in_any_place() {
        let digests = FileDigests::default();
        let under_key = |key: &str, files: &[(&str, &str)]| {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("js")).unwrap();
            for (name, text) in files {
                fs::write(root.path().join(name), text).unwrap();
            }
            digests.of([root.path()].into(), &DigestKey::new(key))[root.path()]
        };
        let of = |files: &[(&str, &str)]| under_key("one", files);

        let files = [("index.html", "a"), ("js/app.js", "b")];
        let usual = of(&files);
        assert_eq!(of(&[files[1], files[0], (".release", "1")]), usual);
        assert_ne!(of(&[files[0], ("js/app.js", "c")]), usual);
        assert_ne!(of(&files[..1]), usual);
        assert_ne!(of(&[files[0], files[1], (".well-known", "1")]), usual);
        assert_ne!(under_key("other", &files), usual);
    }
}
