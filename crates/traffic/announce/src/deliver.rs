//! Delivers an address to this node's meeting servers, through one atomically replaced file each.

use crate::compare::{AnnouncementDiff, StaleToken, StoredAnnouncement, compare};
use crate::decide::Announcement;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use twinsite_atomic_file::Draft;
use twinsite_model::UpstreamName;

/// Timeout for acquiring the file lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between attempts to acquire the lock.
const LOCK_RETRY: Duration = Duration::from_millis(2);

/// Number of bytes that are read from a file. A longer one has no address, and is replaced.
const READ_BYTES_MAX: u64 = 4_096;

/// Why an announcement was not delivered.
#[derive(Debug, thiserror::Error)]
pub enum AnnounceError {
    /// A file operation failed.
    #[error("cannot {what} {path}: {source}")]
    File {
        /// The operation.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The stored announcement has a newer token.
    #[error(
        "cannot write {path}: {why}; if an earlier cluster on this host wrote the file, remove \
         {path}.token"
    )]
    Stale {
        path: PathBuf,
        /// The two tokens.
        #[source]
        why: StaleToken,
    },
}

impl AnnounceError {
    /// Whether a retry may succeed.
    pub const fn retryable(&self) -> bool {
        matches!(self, Self::File { .. })
    }
}

/// Result of reconciling the file of one instance.
#[derive(Debug)]
pub struct ReconcileResult {
    /// The instance.
    pub upstream: UpstreamName,
    /// Whether its file had to be written.
    pub result: Result<bool, AnnounceError>,
}

/// Keeps the files of this node's meeting instances up to date.
#[derive(Debug)]
pub struct Announcer {
    files: Vec<(UpstreamName, PathBuf)>,
}

impl Announcer {
    /// Creates an announcer for these instances and their files.
    pub const fn new(files: Vec<(UpstreamName, PathBuf)>) -> Self {
        Self { files }
    }

    /// Compares every file with the announcement and rewrites those that differ, with the address
    /// or its host name. Files are read each time, so that outside changes are repaired.
    pub fn reconcile(&mut self, wanted: &Announcement, name: Option<&str>) -> Vec<ReconcileResult> {
        let each = self.files.iter().map(|(upstream, path)| ReconcileResult {
            upstream: upstream.clone(),
            result: reconcile(path, wanted, name),
        });
        each.collect()
    }
}

fn reconcile(
    path: &Path,
    wanted: &Announcement,
    name: Option<&str>,
) -> Result<bool, AnnounceError> {
    // Several nodes of a site may maintain the same file. No other node may write between reading
    // the token and writing the file.
    let _lock = lock(path)?;
    let token_path = token_path(path);
    let there = StoredAnnouncement {
        token: read(&token_path)?.and_then(|text| text.trim().parse().ok()),
        address: read(path)?.and_then(|text| match name {
            Some(name) => (text.trim() == name).then_some(wanted.address),
            None => text.trim().parse().ok(),
        }),
    };

    let stale = |why| AnnounceError::Stale {
        path: path.to_owned(),
        why,
    };
    let AnnouncementDiff { token, address } = compare(there, wanted).map_err(stale)?;
    if token {
        replace(&token_path, &format!("{}\n", wanted.token))?;
    }

    if address {
        replace(
            path,
            &name.map_or_else(
                || format!("{}\n", wanted.address),
                |name| format!("{name}\n"),
            ),
        )?;
    }

    Ok(address)
}

/// Removes the token files, so that the next announcement is accepted with any token. Meant for a
/// node without data: its files may come from an earlier cluster with unrelated tokens.
///
/// # Errors
///
/// If a token file exists and cannot be removed.
pub fn forget_tokens<'a>(files: impl IntoIterator<Item = &'a Path>) -> Result<(), AnnounceError> {
    for path in files {
        let path = token_path(path);
        match fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                return Err(AnnounceError::File {
                    what: "remove",
                    path,
                    source,
                });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Path of the token file beside an announcement file.
fn token_path(path: &Path) -> PathBuf {
    beside(path, ".token")
}

fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

/// Locks a file until the result is dropped or the process exits.
///
/// Returns `None` after [`LOCK_TIMEOUT`], because a stalled lock holder must not block all updates.
/// If that holder later writes a stale value, the next comparison repairs it.
fn lock(path: &Path) -> Result<Option<File>, AnnounceError> {
    let path = beside(path, ".lock");
    let failed = |source: io::Error| AnnounceError::File {
        what: "lock",
        path: path.clone(),
        source,
    };
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .map_err(failed)?;

    let begun = Instant::now();
    loop {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(Some(file)),
            Err(Errno::WOULDBLOCK) if begun.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(LOCK_RETRY);
            }
            Err(Errno::WOULDBLOCK) => return Ok(None),
            Err(Errno::INTR) => {}
            Err(error) => return Err(failed(error.into())),
        }
    }
}

fn read(path: &Path) -> Result<Option<String>, AnnounceError> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(READ_BYTES_MAX).read_to_end(&mut bytes)) {
        Ok(_) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(AnnounceError::File {
            what: "read",
            path: path.to_owned(),
            source,
        }),
    }
}

/// Replaces a file atomically and durably: a reader sees the old text or the new one, even after a
/// power loss.
fn replace(path: &Path, text: &str) -> Result<(), AnnounceError> {
    // The meeting server runs as another user, and must be able to read the file.
    let written = Draft::new(path, text, 0o644).and_then(Draft::publish_durably);
    written.map_err(|source| AnnounceError::File {
        what: "write",
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;
    use twinsite_model::SessionToken;

    fn announcement(last: u8, epoch: u64) -> Announcement {
        Announcement {
            address: IpAddr::from([192, 0, 2, last]),
            token: SessionToken::new(1, epoch),
        }
    }

    fn announcer(path: &Path) -> Announcer {
        Announcer::new(vec![(UpstreamName::new("one").unwrap(), path.to_owned())])
    }

    fn write(announcer: &mut Announcer, wanted: Announcement) -> Result<bool, AnnounceError> {
        announcer.reconcile(&wanted, None).pop().unwrap().result
    }

    #[test]
    fn writes_once_repairs_and_refuses_older_tokens() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("announced");
        let mut announcer = announcer(&path);
        assert!(write(&mut announcer, announcement(1, 5)).unwrap());
        assert!(!write(&mut announcer, announcement(1, 5)).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "192.0.2.1\n");

        fs::write(&path, "a manual edit").unwrap();
        assert!(write(&mut announcer, announcement(1, 5)).unwrap());
        fs::remove_file(&path).unwrap();
        assert!(write(&mut announcer, announcement(1, 5)).unwrap());

        let stale = write(&mut announcer, announcement(2, 4)).unwrap_err();
        assert!(
            matches!(stale, AnnounceError::Stale { .. }) && !stale.retryable(),
            "{stale}"
        );
        let mut after_restart = tests::announcer(&path);
        assert!(
            write(&mut after_restart, announcement(2, 4)).is_err(),
            "the token outlives the process"
        );
        assert!(write(&mut after_restart, announcement(2, 6)).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "192.0.2.2\n");
        assert!(
            !write(&mut after_restart, announcement(2, 7)).unwrap(),
            "only the token is newer"
        );
        assert!(write(&mut after_restart, announcement(1, 6)).is_err());
    }

    #[test]
    fn a_new_cluster_overwrites_the_files_of_the_old_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("announced");
        assert!(write(&mut announcer(&path), announcement(1, 16)).unwrap());
        let refused = write(&mut announcer(&path), announcement(2, 1))
            .unwrap_err()
            .to_string();
        assert!(refused.ends_with("announced.token"));
        forget_tokens([path.as_path(), Path::new("/no/such/file")]).unwrap();
        assert!(write(&mut announcer(&path), announcement(2, 1)).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "192.0.2.2\n");
    }

    #[test]
    fn a_name_is_written_in_place_of_its_address() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("announced");
        let mut announcer = announcer(&path);
        let mut write = |wanted, name| {
            announcer
                .reconcile(&wanted, name)
                .pop()
                .unwrap()
                .result
                .unwrap()
        };

        let name = Some("media.example.org");
        assert!(write(announcement(1, 5), name));
        assert_eq!(fs::read_to_string(&path).unwrap(), "media.example.org\n");
        assert!(!write(announcement(1, 5), name), "it is there");
        assert!(write(announcement(1, 5), None), "it has none any more");
        assert!(write(announcement(1, 5), name));
    }

    #[test]
    fn a_missing_folder_is_named_in_the_error() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("missing").join("announced");
        let error = write(&mut announcer(&path), announcement(1, 1)).unwrap_err();
        assert!(
            error.to_string().contains("missing") && error.retryable(),
            "{error}"
        );
    }

    /// Threads announce different tokens concurrently and repeatedly, as the nodes of a site may.
    #[test]
    fn the_newest_token_wins_among_concurrent_announcers() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("announced");
        for round in 0..25_u64 {
            let threads = (0..8_u8).map(|last| {
                let path = path.clone();
                std::thread::spawn(move || {
                    let wanted = announcement(last, round * 8 + u64::from(last) + 1);
                    match write(&mut announcer(&path), wanted) {
                        Ok(_) | Err(AnnounceError::Stale { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                })
            });
            for thread in threads.collect::<Vec<_>>() {
                thread.join().unwrap();
            }

            let token = fs::read_to_string(token_path(&path)).unwrap();
            assert_eq!(
                token.trim().parse(),
                Ok(SessionToken::new(1, round * 8 + 8))
            );
            assert_eq!(
                fs::read_to_string(&path).unwrap(),
                "192.0.2.7\n",
                "round {round}"
            );
        }

        let mut left: Vec<_> = fs::read_dir(folder.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        left.sort();
        assert_eq!(
            left,
            ["announced", "announced.lock", "announced.token"],
            "no other file is left"
        );
    }

    #[test]
    fn waiting_for_the_lock_times_out() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("announced");
        let held = lock(&path).unwrap().unwrap();
        let begun = Instant::now();
        assert!(write(&mut announcer(&path), announcement(1, 5)).unwrap());
        assert!(
            begun.elapsed() >= LOCK_TIMEOUT,
            "it stands still: {:?}",
            begun.elapsed()
        );

        drop(held);
        assert!(lock(&path).unwrap().is_some(), "no process holds it");
        assert!(write(&mut announcer(&path), announcement(2, 6)).unwrap());
    }
}
