//! The directory in which a serving node keeps its private keys, one file each. All calls block.

use crate::key::PrivateKey;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_atomic_file::Draft;
use twinsite_model::acme::{CERTIFICATES_MAX, KeyId};

/// Maximum number of stored keys. A certificate uses three, and unused ones are removed with a
/// delay.
const KEYS_MAX: usize = 16 * CERTIFICATES_MAX;

/// A node's private keys.
#[derive(Debug, Clone)]
pub struct KeyStore {
    directory: PathBuf,
}

impl KeyStore {
    /// Opens the store in a node's data directory. The first key creates its directory.
    pub fn new(data: &Path) -> Self {
        Self {
            directory: data.join("keys"),
        }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Stores a key durably, readable by its owner alone.
    pub fn put(&self, key: &PrivateKey) -> Result<(), String> {
        let write = || {
            if self.ids().len() >= KEYS_MAX {
                return Err(io::Error::other(format!("it already has {KEYS_MAX} keys")));
            }

            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.directory)?;

            Draft::new(&self.path(key.id()), key.expose(), 0o600)?.publish_durably()?;

            // The directory itself may be new.
            File::open(self.directory.join(".."))?.sync_all()
        };

        write().map_err(|error| {
            format!(
                "a key cannot be stored in {}: {error}",
                self.directory.display()
            )
        })
    }

    /// Returns a key. A damaged file counts as missing, so that another node's copy replaces it.
    pub fn get(&self, id: &KeyId) -> Option<PrivateKey> {
        PrivateKey::from_pem(twinsite_diagnostics::read_pem(&self.path(id)).ok()?)
            .ok()
            .filter(|key| key.id() == id)
    }

    /// Returns the identifiers of all key files.
    pub fn ids(&self) -> BTreeSet<KeyId> {
        let entries = fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names
            .filter_map(|name| name.strip_suffix(".pem")?.to_owned().try_into().ok())
            .collect()
    }

    /// Removes the keys that are not in use and older than `age_min`. A new key arrives before its
    /// record.
    pub fn remove_unused(&self, used: &BTreeSet<&KeyId>, age_min: Duration) {
        for id in self.ids().iter().filter(|id| !used.contains(id)) {
            let age = fs::metadata(self.path(id))
                .ok()
                .and_then(|file| file.modified().ok()?.elapsed().ok());
            if age.is_some_and(|age| age >= age_min)
                && let Err(error) = fs::remove_file(self.path(id))
            {
                tracing::warn!(key = %id, %error, "unused key could not be removed");
            }
        }
    }

    fn path(&self, id: &KeyId) -> PathBuf {
        self.directory.join(id.file_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use twinsite_model::spec::KeyType;

    #[test]
    fn keys_are_private_verified_and_removed_only_when_unused_and_old() {
        let data = tempfile::tempdir().unwrap();
        let store = KeyStore::new(data.path());
        let [used, unused] =
            [KeyType::P256, KeyType::P384].map(|kind| PrivateKey::generate(kind).unwrap());
        for key in [&used, &unused] {
            store.put(key).unwrap();
            assert_eq!(store.get(key.id()).unwrap().expose(), key.expose());
        }
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(
            (mode(store.directory()), mode(&store.path(used.id()))),
            (0o700, 0o600)
        );
        assert!(!format!("{used:?}").contains("PRIVATE"));

        store.remove_unused(&[used.id()].into(), Duration::from_hours(1));
        assert_eq!(store.ids().len(), 2);
        store.remove_unused(&[used.id()].into(), Duration::ZERO);
        assert_eq!(store.ids(), [used.id().clone()].into());
        fs::write(store.path(used.id()), unused.expose()).unwrap();
        assert!(store.get(used.id()).is_none());
    }
}
