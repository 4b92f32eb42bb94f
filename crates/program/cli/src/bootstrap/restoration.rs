//! Saves a cluster in its folder, restores it from there, and rehearses that.

use super::copies::CHECKSUMS;
use super::error::ClusterFolderError;
use super::folder::{
    ClusterFolder, GeneratedFiles, HOST_CERTIFICATE, PLAIN, addresses, folder, read, text_of, write,
};
use std::path::Path;
use std::{fs, io};
use twinsite_diagnostics::FileError;
use twinsite_model::{ClusterSpec, Generation, PersonName, Principal, spec};
use twinsite_node_config::config::{self, parse_cluster, read_cluster_text, read_stored_cluster};
use twinsite_node_config::exclusions_file;
use twinsite_pki::CertificateAuthority;

/// The file with the generation of the last backup.
const GENERATION: &str = "generation";
/// Maximum depth of a copy. It ends a loop of links.
const DEPTH: usize = 8;

/// A cluster whose hosts' files are ready for the next generation.
pub struct RestoredCluster {
    pub spec: ClusterSpec,
    pub generation: Generation,
    pub files: GeneratedFiles,
    /// The errors with which hosts would refuse to start.
    pub problems: Vec<FileError>,
}

/// A copy of a cluster's folder, which is deleted when it is dropped.
pub struct TemporaryFolder {
    pub folder: ClusterFolder,
    _directory: tempfile::TempDir,
}

impl ClusterFolder {
    /// Whether a command has ever updated the folder from a running cluster.
    pub fn has_run(&self) -> bool {
        self.root.join(GENERATION).exists()
    }

    /// Saves the committed specification and the generation, which counts recoveries and restores.
    pub fn save_backup(
        &self,
        spec: &str,
        generation: Generation,
    ) -> Result<(), ClusterFolderError> {
        // Leave a file with the same values untouched, to keep its comments.
        let says = |text: &str| spec::stored_from_toml(text).ok();
        let path = self.spec_file();
        let present = read(&path).ok().as_deref().and_then(says);
        let differs = present.is_none() || present != says(spec);
        if differs && self.is_unedited(&path) {
            write(&path, spec, PLAIN)?;
        } else if differs && let Some(copy) = Self::replace(&path, spec)? {
            self.warn(&format!(
                "{} differed from the cluster's specification; its former text is in {}",
                path.display(),
                copy.display()
            ));
        }

        self.record_checksum(&path)?;
        if self.record_generation(generation)? {
            for name in self.host_names() {
                self.join_only(&name)?;
            }
        }
        Ok(())
    }

    /// Records the generation of the running cluster. Returns `false` if a restore has used a later
    /// generation already.
    pub(super) fn record_generation(
        &self,
        running: Generation,
    ) -> Result<bool, ClusterFolderError> {
        let last = self.last_generation().unwrap_or(0);
        if running.0 > last || !self.has_run() {
            write(&self.root.join(GENERATION), &format!("{running}\n"), PLAIN)?;
        }
        Ok(running.0 >= last)
    }

    /// Prepares the files of all hosts for a new cluster, in a generation later than the folder's
    /// and than `after`.
    pub fn restore(
        &self,
        admin: &PersonName,
        after: Option<u64>,
    ) -> Result<RestoredCluster, ClusterFolderError> {
        self.restore_with(
            &self.authority(&read_stored_cluster(&self.spec_file())?)?,
            admin,
            after,
        )
    }

    /// Restores a temporary copy of the folder, and fails if that or the start of a host would
    /// fail.
    pub fn rehearse_restore(&self, admin: &PersonName) -> Result<(), String> {
        let spec = read_stored_cluster(&self.spec_file()).map_err(|error| error.to_string())?;
        let authority = self.authority(&spec).map_err(|error| error.to_string())?;

        let copy = self.temporary_copy().map_err(|error| error.to_string())?;
        let problem = match copy.folder.restore_with(&authority, admin, None) {
            Ok(restored) => restored.problems.first().map(ToString::to_string),
            Err(error) => Some(error.to_string()),
        };
        problem.map_or(Ok(()), |problem| Err(copy.folder.with_real_paths(&problem)))
    }

    /// Copies the folder. The hosts' keys stay within the folder, and the authority's key is not
    /// copied.
    pub fn temporary_copy(&self) -> Result<TemporaryFolder, ClusterFolderError> {
        let directory = tempfile::Builder::new()
            .prefix(".rehearsal-")
            .tempdir_in(&self.root)
            .map_err(ClusterFolderError::at(&self.root))?;

        folder(&directory.path().join("authority"))?;
        let files = [
            "cluster.toml",
            super::extras::COOKIE_SECRET,
            CHECKSUMS,
            GENERATION,
            exclusions_file::NAME,
            "authority/ca.pem",
            "authority/issued",
        ];
        for name in files.into_iter().chain(["hosts", "people"]) {
            copy_tree(&self.root.join(name), &directory.path().join(name), DEPTH)?;
        }

        Ok(TemporaryFolder {
            folder: Self {
                original: Some(self.root.clone()),
                ..Self::at(directory.path())
            },
            _directory: directory,
        })
    }

    /// Replaces the paths of a temporary copy in a message with those of the real folder.
    pub fn with_real_paths(&self, message: &str) -> String {
        let real = self.original.as_ref().unwrap_or(&self.root);
        message.replace(&*self.root.to_string_lossy(), &real.to_string_lossy())
    }

    fn restore_with(
        &self,
        authority: &CertificateAuthority,
        admin: &PersonName,
        after: Option<u64>,
    ) -> Result<RestoredCluster, ClusterFolderError> {
        let path = self.spec_file();
        let saved = self
            .without_removed(read_stored_cluster(&path)?)?
            .without_orphans();
        let text = text_of(&read_cluster_text(&path)?, &saved)?;
        let spec = parse_cluster(&path, &text)?;
        let last = self.last_generation().or_else(|error| after.ok_or(error))?;
        self.warn_of_gaps(after);
        if let Some(copy) = self.store_spec(&text)? {
            self.warn(&format!(
                "{} named removed nodes; its former text is in {}",
                path.display(),
                copy.display()
            ));
        }

        self.replace_withdrawn_hosts(&spec, authority)?;
        let files = self.generate(&spec, &text, authority, admin)?;
        let generation = Generation(last.max(after.unwrap_or(0)).saturating_add(1));
        self.start_generation(&spec, generation)?;

        let problems = files
            .hosts
            .iter()
            .filter_map(|(_, home)| config::load(&home.join("node.toml")).err());
        Ok(RestoredCluster {
            spec,
            generation,
            problems: problems.collect(),
            files,
        })
    }

    /// Returns the last generation that the folder knows. A cluster begins with generation 1.
    fn last_generation(&self) -> Result<u64, ClusterFolderError> {
        let path = self.root.join(GENERATION);
        if !self.has_run() {
            return Ok(1);
        }
        read(&path)?
            .trim()
            .parse()
            .map_err(|_| ClusterFolderError::NoGeneration(path))
    }

    fn warn_of_gaps(&self, after: Option<u64>) {
        let root = self.root.display();
        if !self.has_run() {
            let remedy = if after.is_none() {
                "; if `recover` ever ran, repeat this with --last-generation"
            } else {
                ""
            };
            self.warn(&format!(
                "{root} was never backed up, so it may lack changes of the specification{remedy}"
            ));
        }

        if !self.exclusions_file().exists() {
            self.warn(&format!(
                "{root} has no {}, so it holds no withdrawals and no removed nodes; after the \
                 start, repeat each `twinsite credentials withdraw`, and withdraw the \
                 certificates of removed hosts",
                exclusions_file::NAME
            ));
        }
    }

    /// Gives a new certificate to each member whose own is withdrawn, because it could not take
    /// part otherwise.
    fn replace_withdrawn_hosts(
        &self,
        spec: &ClusterSpec,
        authority: &CertificateAuthority,
    ) -> Result<(), ClusterFolderError> {
        for node in &spec.nodes {
            let home = self.host(&node.name);
            let holder = Principal::Node(node.id);
            let present = read(&home.join(HOST_CERTIFICATE)).unwrap_or_default();
            if self.has_withdrawn(&present)? || self.is_withdrawn(spec, &holder)? {
                let credentials = home.join("credentials");
                folder(&credentials)?;
                self.write_identity(
                    &credentials,
                    "node",
                    &holder,
                    &authority.node(node.id, &addresses(node))?,
                )?;
                self.warn(&format!(
                    "the certificate of {} was withdrawn, so its files have a new one; copy \
                     them only to a reinstalled host",
                    node.name
                ));
            }
        }
        Ok(())
    }

    /// Configures every host to start this generation with an empty data directory. Any voter may
    /// found the cluster.
    fn start_generation(
        &self,
        spec: &ClusterSpec,
        next: Generation,
    ) -> Result<(), ClusterFolderError> {
        // A later restore must not use this generation again.
        write(&self.root.join(GENERATION), &format!("{next}\n"), PLAIN)?;

        for node in &spec.nodes {
            let config = self.host(&node.name).join("node.toml");
            let text = read(&config)?;

            // TOML requires top-level keys to precede the first table.
            let is_old = |line: &str| {
                ["bootstrap", "first_generation"]
                    .iter()
                    .any(|key| line.starts_with(key))
            };
            let mut kept: Vec<_> = text
                .lines()
                .filter(|line| !is_old(line))
                .map(str::to_owned)
                .collect();

            let at = kept
                .iter()
                .position(|line| line.starts_with("node "))
                .map_or(0, |at| at + 1);
            kept.insert(
                at,
                format!("first_generation = {next}             # the cluster was restored"),
            );

            if node.kind.votes() {
                kept.insert(at, "bootstrap = true".to_owned());
            }
            write(&config, &(kept.join("\n") + "\n"), PLAIN)?;
        }
        Ok(())
    }
}

/// Copies a file, or a folder down to this depth. A missing one is skipped.
fn copy_tree(from: &Path, to: &Path, depth: usize) -> Result<(), ClusterFolderError> {
    if from.is_file() {
        fs::copy(from, to).map_err(ClusterFolderError::at(from))?;
    } else if from.is_dir() && depth > 0 {
        folder(to)?;
        let entries = fs::read_dir(from).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        for entry in entries.map_err(ClusterFolderError::at(from))? {
            copy_tree(&entry.path(), &to.join(entry.file_name()), depth - 1)?;
        }
    }
    Ok(())
}
