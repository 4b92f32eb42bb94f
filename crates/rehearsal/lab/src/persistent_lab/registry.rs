//! The registry of this machine's labs. Each lab has a folder with a record of its supervisor and
//! its resources.
//!
//! The folder is removed on shutdown, so a folder without a running supervisor is the leftover of a
//! killed one. Changes to folders take the registry's lock, so only one of two competing processes
//! gets a name.

use super::LabName;
use crate::lab::{LabHost, leftovers, places};
use crate::layout::Layout;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};
use twinsite_atomic_file::Draft;
use twinsite_drill::process_identity::ProcessIdentity;
use twinsite_model::Profile;

/// The registry's folder. Like the labs, it does not survive a reboot.
const ROOT: &str = "/run/twinsite-lab";
const LOCK: &str = ".lock";
const RECORD: &str = "lab.json";
const CONTROL: &str = "control";
const FILES: &str = "cluster";
/// The version of the record.
const VERSION: u32 = 1;
/// Size limit for reading a record. The record of the largest lab is far shorter.
const RECORD_BYTES_MAX: u64 = 256 * 1024;

/// An error in registering or finding a lab.
#[derive(Debug, thiserror::Error)]
pub enum LabRegistryError {
    /// The name is taken.
    #[error(
        "a lab called `{name}` is up already, run by process {pid}: stop it with `twinsite lab \
         down --name {name}`, or choose another --name"
    )]
    Taken {
        name: LabName,
        /// The PID of the lab's supervisor.
        pid: u32,
    },
    /// There is no such lab.
    #[error("there is no lab called `{name}`{}", others(known))]
    Unknown {
        name: LabName,
        /// The names of the existing labs.
        known: Vec<LabName>,
    },
    /// A record cannot be parsed.
    #[error(
        "{}: {problem}; it is damaged, or from another version of twinsite: take that lab down \
         with the program that created it, or stop its process and remove the folder",
        path.display()
    )]
    Damaged {
        /// The record's file.
        path: PathBuf,
        /// Description of the problem.
        problem: String,
    },
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The affected path.
        path: PathBuf,
        source: io::Error,
    },
}

fn others(known: &[LabName]) -> String {
    if known.is_empty() {
        return ", and no other".to_owned();
    }
    format!(
        "; there are: {}",
        known
            .iter()
            .map(LabName::as_str)
            .collect::<Vec<_>>()
            .join(", ")
    )
}

/// A lab's registry record. It is written before any of the lab's resources are created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    /// The version of this format.
    version: u32,
    /// The lab's supervisor process.
    #[serde(rename = "keeper")]
    pub supervisor: ProcessIdentity,
    /// Start time, in milliseconds since 1970.
    pub began_unix_ms: u64,
    /// The cluster's timing profile.
    pub profile: Profile,
    /// The floating address.
    pub floating: SocketAddr,
    /// The lab's hosts. The clients' host is last.
    pub hosts: Vec<LabHost>,
}

impl Record {
    pub fn host(&self, name: &str) -> Option<&LabHost> {
        self.hosts.iter().find(|host| host.name == name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredLab {
    pub name: LabName,
    /// The lab's record; `None` if the supervisor was killed before it wrote one.
    pub record: Option<Record>,
    register: LabRegistry,
}

/// The result of cleaning up after a dead supervisor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LabCleanupResult {
    /// Number of removed namespaces.
    pub namespaces: usize,
    /// Processes in those namespaces that could not be killed.
    pub left: BTreeSet<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabRegistry {
    root: PathBuf,
}

impl Default for LabRegistry {
    fn default() -> Self {
        Self::at(ROOT)
    }
}

impl LabRegistry {
    /// Returns a registry in another folder.
    pub(super) fn at(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// Opens the log file of a lab's supervisor for appending.
    pub fn open_log(&self, name: &LabName) -> Result<File, LabRegistryError> {
        self.make_root()?;
        let path = self.log(name);
        let opened = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&path);
        opened.map_err(|source| LabRegistryError::Io { path, source })
    }

    fn log(&self, name: &LabName) -> PathBuf {
        self.root.join(format!("{name}.log"))
    }

    fn folder(&self, name: &LabName) -> PathBuf {
        self.root.join(name.as_str())
    }

    /// Returns all registered labs, sorted by name.
    pub fn labs(&self) -> Result<Vec<RegisteredLab>, LabRegistryError> {
        let failed = |source| LabRegistryError::Io {
            path: self.root.clone(),
            source,
        };
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed)?,
        };

        let mut names = BTreeSet::new();
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let name = entry
                .file_name()
                .to_str()
                .and_then(|name| LabName::new(name).ok());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                names.extend(name);
            }
        }
        names.into_iter().map(|name| self.read(name)).collect()
    }

    pub fn find(&self, name: &LabName) -> Result<RegisteredLab, LabRegistryError> {
        if self.folder(name).is_dir() {
            return self.read(name.clone());
        }
        let known = self.labs()?.into_iter().map(|found| found.name).collect();
        Err(LabRegistryError::Unknown {
            name: name.clone(),
            known,
        })
    }

    fn read(&self, name: LabName) -> Result<RegisteredLab, LabRegistryError> {
        let path = self.folder(&name).join(RECORD);
        let record = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(LabRegistryError::Io { path, source }),
            Ok(file) => {
                let mut text = String::new();
                let damaged = |problem: String| LabRegistryError::Damaged {
                    path: path.clone(),
                    problem,
                };
                file.take(RECORD_BYTES_MAX)
                    .read_to_string(&mut text)
                    .map_err(|error| damaged(error.to_string()))?;

                let record: Record =
                    serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;
                if record.version != VERSION {
                    return Err(damaged(format!(
                        "version {}, not {VERSION}",
                        record.version
                    )));
                }

                Some(record)
            }
        };

        Ok(RegisteredLab {
            name,
            record,
            register: self.clone(),
        })
    }

    /// Claims a name for this process's lab. Removes the leftovers of a killed lab with that name.
    pub fn claim(&self, name: &LabName, layout: &Layout) -> Result<LabClaim, LabRegistryError> {
        let lock = self.lock()?;
        match self.find(name) {
            Ok(found) if found.is_supervised() => {
                let pid = found.record.map_or(0, |record| record.supervisor.pid);
                return Err(LabRegistryError::Taken {
                    name: name.clone(),
                    pid,
                });
            }
            Ok(found) => {
                found.remove_locked()?;
            }
            Err(LabRegistryError::Unknown { .. }) => {}
            Err(error) => return Err(error),
        }

        let folder = self.folder(name);
        let failed = |source| LabRegistryError::Io {
            path: folder.clone(),
            source,
        };
        DirBuilder::new()
            .mode(0o700)
            .create(&folder)
            .map_err(failed)?;

        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let record = Record {
            version: VERSION,
            supervisor: ProcessIdentity::own().map_err(failed)?,
            began_unix_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
            profile: layout.profile,
            floating: layout.floating,
            hosts: places(layout),
        };

        let noted = serde_json::to_vec(&record).map_err(io::Error::from);
        let noted = noted.and_then(|text| Draft::new(&folder.join(RECORD), text, 0o600)?.publish());
        if let Err(source) = noted {
            self.forget(name)?;
            return Err(failed(source));
        }

        drop(lock);
        let found = RegisteredLab {
            name: name.clone(),
            record: Some(record.clone()),
            register: self.clone(),
        };
        Ok(LabClaim { found, record })
    }

    fn make_root(&self) -> Result<(), LabRegistryError> {
        let made = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.root);
        made.map_err(|source| LabRegistryError::Io {
            path: self.root.clone(),
            source,
        })
    }

    /// Locks the registry until the returned file is dropped.
    fn lock(&self) -> Result<File, LabRegistryError> {
        self.make_root()?;
        let path = self.root.join(LOCK);
        let opened = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&path);
        let locked = opened.and_then(|file| file.lock().map(|()| file));
        locked.map_err(|source| LabRegistryError::Io { path, source })
    }

    fn forget(&self, name: &LabName) -> Result<(), LabRegistryError> {
        let folder = self.folder(name);
        for (path, removed) in [
            (folder.clone(), fs::remove_dir_all(&folder)),
            (self.log(name), fs::remove_file(self.log(name))),
        ] {
            match removed {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(LabRegistryError::Io { path, source });
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl RegisteredLab {
    /// Whether the lab's supervisor is running.
    pub fn is_supervised(&self) -> bool {
        self.record
            .as_ref()
            .is_some_and(|record| record.supervisor.is_alive())
    }

    pub fn folder(&self) -> PathBuf {
        self.register.folder(&self.name)
    }

    pub fn control(&self) -> PathBuf {
        self.folder().join(CONTROL)
    }

    /// Returns the client configuration with which commands reach the lab's cluster.
    pub fn client_file(&self) -> PathBuf {
        self.files().join("client.toml")
    }

    /// The folder with the cluster's files and logs.
    pub fn files(&self) -> PathBuf {
        self.folder().join(FILES)
    }

    /// Returns the supervisor's log file, which it uses unless it writes to a terminal.
    pub fn log(&self) -> PathBuf {
        self.register.log(&self.name)
    }

    /// Returns the lab's namespaces that exist.
    pub fn namespaces(&self) -> Vec<String> {
        self.record.as_ref().map_or_else(Vec::new, |record| {
            leftovers::namespaces(record.supervisor.pid)
        })
    }

    /// Removes the leftovers of a lab whose supervisor has died. Has no effect if the supervisor is
    /// running.
    pub fn remove(&self) -> Result<LabCleanupResult, LabRegistryError> {
        let _lock = self.register.lock()?;
        // The lab may have been replaced by another one meanwhile.
        match self.register.find(&self.name) {
            Ok(now) if now == *self && !now.is_supervised() => now.remove_locked(),
            Ok(_) | Err(LabRegistryError::Unknown { .. }) => Ok(LabCleanupResult::default()),
            Err(error) => Err(error),
        }
    }

    fn remove_locked(&self) -> Result<LabCleanupResult, LabRegistryError> {
        // If the PID was reused, the namespaces named after it may belong to the new process's lab.
        // Leave them alone then.
        let is_free = self
            .record
            .as_ref()
            .is_some_and(|record| ProcessIdentity::of(record.supervisor.pid).is_none());
        let namespaces = if is_free {
            self.namespaces()
        } else {
            Vec::new()
        };
        let left = leftovers::kill_processes_in(&namespaces);

        for namespace in &namespaces {
            leftovers::remove(namespace);
        }
        self.register.forget(&self.name)?;
        Ok(LabCleanupResult {
            namespaces: namespaces.len(),
            left,
        })
    }
}

/// A lab name that this process holds. Dropping it releases the name and removes the folder.
#[derive(Debug)]
pub struct LabClaim {
    found: RegisteredLab,
    record: Record,
}

impl LabClaim {
    /// Returns the registered lab, which has the paths of its files.
    pub fn found(&self) -> &RegisteredLab {
        &self.found
    }

    pub fn record(&self) -> &Record {
        &self.record
    }
}

impl Drop for LabClaim {
    fn drop(&mut self) {
        let register = &self.found.register;
        let forgotten = register
            .lock()
            .and_then(|_lock| register.forget(&self.found.name));
        if let Err(error) = forgotten {
            tracing::warn!(%error, "lab files could not be removed");
        }
    }
}
