//! The lock that allows one drill per archive. Other processes use it to find the drill and to
//! abort it.
//!
//! The claim is a file lock, so the kernel releases it when the process dies. The file names the
//! runner. To request an abort, a process creates a file named after the runner's PID and start
//! time. The runner polls for that file.

use super::{Archive, ArchiveError};
use crate::process_identity::ProcessIdentity;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

const LOCK: &str = "running.json";
const ABORT: &str = ".abort-";
/// Size limit for reading the lock file. Its real content is far shorter.
const RUNNING_BYTES_MAX: u64 = 4 * 1024;

/// A running drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveLocalDrill {
    /// The process that runs the drill.
    #[serde(rename = "life")]
    pub identity: ProcessIdentity,
    /// The scenario's name.
    pub scenario: String,
}

/// The exclusive right to run a drill. Released on drop.
#[derive(Debug)]
pub struct DrillClaim {
    lock: File,
    abort: PathBuf,
}

impl Archive {
    /// Claims the archive for a drill of this process.
    pub fn claim(&self, scenario: &str) -> Result<DrillClaim, ArchiveError> {
        self.make_root()?;
        let path = self.root().join(LOCK);
        let failed = |source| ArchiveError::Io {
            path: path.clone(),
            source,
        };
        let opened = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(&path);

        let mut lock = opened.map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                // The lock file is empty while its holder is starting or finishing.
                let unknown = || ActiveLocalDrill {
                    identity: ProcessIdentity { pid: 0, started: 0 },
                    scenario: "?".to_owned(),
                };
                return Err(ArchiveError::Taken {
                    running: read_running(&path).unwrap_or_else(unknown),
                });
            }
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }

        let identity = ProcessIdentity::own().map_err(failed)?;
        self.remove_abort_requests();
        let running = ActiveLocalDrill {
            identity,
            scenario: scenario.to_owned(),
        };
        let text = serde_json::to_vec(&running).map_err(|error| failed(error.into()))?;
        lock.set_len(0)
            .and_then(|()| lock.write_all(&text))
            .map_err(failed)?;
        Ok(DrillClaim {
            lock,
            abort: self.abort_path(identity),
        })
    }

    pub fn running(&self) -> Option<ActiveLocalDrill> {
        read_running(&self.root().join(LOCK)).filter(|running| running.identity.is_alive())
    }

    /// Requests that a running drill aborts and restores the cluster. Idempotent.
    pub fn ask_to_abort(&self, running: &ActiveLocalDrill) -> Result<(), ArchiveError> {
        let path = self.abort_path(running.identity);
        let left = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path);
        left.map(drop)
            .map_err(|source| ArchiveError::Io { path, source })
    }

    fn abort_path(&self, identity: ProcessIdentity) -> PathBuf {
        self.root()
            .join(format!("{ABORT}{}-{}", identity.pid, identity.started))
    }

    /// Removes abort requests for drills that have ended. A leftover request never applies to
    /// another drill.
    fn remove_abort_requests(&self) {
        for entry in fs::read_dir(self.root()).into_iter().flatten().flatten() {
            if entry
                .file_name()
                .to_str()
                .is_some_and(|name| name.starts_with(ABORT))
            {
                fs::remove_file(entry.path()).ok();
            }
        }
    }
}

impl DrillClaim {
    /// Whether an abort of this drill was requested.
    pub fn abort_is_wanted(&self) -> bool {
        self.abort.exists()
    }
}

impl Drop for DrillClaim {
    fn drop(&mut self) {
        // Keep the file. If it were removed, two processes could lock different files with the same
        // name.
        let forgotten = self
            .lock
            .seek(SeekFrom::Start(0))
            .and_then(|_| self.lock.set_len(0));
        if let Err(error) = forgotten {
            tracing::warn!(%error, "cannot record the end of the drill in its archive");
        }
        fs::remove_file(&self.abort).ok();
    }
}

fn read_running(path: &Path) -> Option<ActiveLocalDrill> {
    let mut text = Vec::new();
    File::open(path)
        .ok()?
        .take(RUNNING_BYTES_MAX)
        .read_to_end(&mut text)
        .ok()?;
    serde_json::from_slice(&text).map_err(io::Error::from).ok()
}
