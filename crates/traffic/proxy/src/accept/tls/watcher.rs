//! Reloads certificates when their files change. If a new file is unusable, the previous
//! certificate stays active.
//!
//! The automatic certificates include former files, which stand in until ACME has issued theirs.

use super::certificates::{CertificateError, Certificates, LoadedCertificate, Resolver};
use super::sources::{AutomaticSource, CertificateSources};
use super::status::{CertificateState, CertificatesState};
use crate::runtime::clock::wall_clock;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;
use twinsite_model::spec::CertificateSpec;
use twinsite_model::{CertificateName, WallTime};

/// Interval between checks of the files.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Handle of the thread that watches the certificate files.
pub(super) struct CertificateWatcher {
    wanted: Mutex<CertificateSources>,
    sender: Sender<CertificateSources>,
    state: Arc<ArcSwap<CertificatesState>>,
}

impl CertificateWatcher {
    /// Starts the thread. It ends when the handle is dropped.
    pub(super) fn start(
        resolver: Arc<Resolver>,
        provider: Arc<CryptoProvider>,
        key_directory: PathBuf,
    ) -> io::Result<Self> {
        // Prometheus sees no increase in a series that has just appeared
        loads(FAILED).increment(0);
        let (sender, inbox) = channel();
        let loader = CertificateLoader::new(resolver, provider, key_directory);
        let state = Arc::clone(&loader.state);
        std::thread::Builder::new()
            .name("certificates".to_owned())
            .spawn(move || loader.run(&inbox))?;
        Ok(Self {
            wanted: Mutex::default(),
            sender,
            state,
        })
    }

    /// Sets the certificates to load.
    pub(super) fn want(&self, certificates: &CertificateSources) {
        let mut wanted = self.wanted.lock();
        if *wanted != *certificates {
            *wanted = certificates.clone();
            // The thread ends only with the process.
            let _ended = self.sender.send(wanted.clone());
        }
    }

    pub(super) fn state(&self) -> Arc<CertificatesState> {
        self.state.load_full()
    }
}

/// File metadata that changes when a file is replaced or modified.
type FileStamp = Option<(u64, u64, i64, i64, u64)>;

fn file_stamp(path: &Path) -> FileStamp {
    let found = std::fs::metadata(path).ok()?;
    Some((
        found.dev(),
        found.ino(),
        found.mtime(),
        found.mtime_nsec(),
        found.len(),
    ))
}

fn named<'a>(specs: &'a [CertificateSpec], name: &CertificateName) -> Option<&'a CertificateSpec> {
    specs.iter().find(|spec| spec.name == *name)
}

const FAILED: &str = "failed";

fn loads(result: &'static str) -> metrics::Counter {
    metrics::counter!("twinsite_certificate_loads_total", "result" => result)
}

fn expiry_gauge(name: &CertificateName) -> metrics::Gauge {
    metrics::gauge!("twinsite_certificate_expires_seconds", "certificate" => name.to_string())
}

fn unix_seconds() -> i64 {
    i64::try_from(wall_clock().0 / 1_000).unwrap_or(i64::MAX)
}

struct CertificateLoader {
    resolver: Arc<Resolver>,
    provider: Arc<CryptoProvider>,
    state: Arc<ArcSwap<CertificatesState>>,
    specs: Vec<CertificateSpec>,
    loaded: BTreeMap<CertificateName, LoadedCertificate>,
    /// The metadata of the files at their last read.
    seen: BTreeMap<CertificateName, [FileStamp; 2]>,
    problems: BTreeMap<CertificateName, String>,
    key_directory: PathBuf,
    automatic: Vec<(AutomaticSource, Result<LoadedCertificate, String>)>,
    /// With ACME: the time from which the cluster has no valid automatic certificate. A node may
    /// then serve without one, so that it can answer ACME challenges. The loader only passes the
    /// time on to `CertificatesState`.
    available_until: Option<WallTime>,
    /// The validity of each loaded certificate when it was last published.
    validity: Vec<bool>,
}

impl CertificateLoader {
    fn new(resolver: Arc<Resolver>, provider: Arc<CryptoProvider>, key_directory: PathBuf) -> Self {
        Self {
            resolver,
            provider,
            state: Arc::default(),
            specs: Vec::new(),
            loaded: BTreeMap::new(),
            seen: BTreeMap::new(),
            problems: BTreeMap::new(),
            key_directory,
            automatic: Vec::new(),
            available_until: None,
            validity: Vec::new(),
        }
    }

    fn run(mut self, inbox: &Receiver<CertificateSources>) {
        loop {
            match inbox.recv_timeout(POLL_INTERVAL) {
                Ok(sources) => self.follow(sources),
                Err(RecvTimeoutError::Timeout) => self.poll_files(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Switches to a new list of sources: forgets removed certificates, loads new ones, and
    /// activates the result. Unchanged certificates stay loaded.
    fn follow(&mut self, sources: CertificateSources) {
        self.replace_file_sources(sources.files);
        self.replace_automatic_sources(sources.automatic);
        self.available_until = sources.available_until;
        self.reload_changed();
        self.load_automatic();
        self.publish();
    }

    /// Replaces the list of files, and drops all records of the removed ones. It reads no file.
    fn replace_file_sources(&mut self, files: Vec<CertificateSpec>) {
        // Forgetting a certificate's file metadata makes `reload_changed` read it again. That is
        // needed if its paths have changed.
        let former_specs = std::mem::replace(&mut self.specs, files);
        let specs = &self.specs;
        self.seen
            .retain(|name, _| named(specs, name) == named(&former_specs, name));
        for (name, _) in self
            .loaded
            .extract_if(.., |name, _| named(specs, name).is_none())
        {
            // The metric of a removed certificate cannot be deleted. NaN keeps it from raising an
            // expiry alert.
            expiry_gauge(&name).set(f64::NAN);
        }
        self.problems.retain(|name, _| named(specs, name).is_some());
    }

    /// Replaces the automatic sources. One that stays keeps its certificate or its error.
    fn replace_automatic_sources(&mut self, sources: Vec<AutomaticSource>) {
        // A new automatic source starts as failed, so that `load_automatic` loads it.
        let mut former_automatic = std::mem::take(&mut self.automatic);
        for source in sources {
            let kept = former_automatic
                .iter()
                .position(|(old, _)| *old == source)
                .map(|index| former_automatic.swap_remove(index));
            self.automatic
                .push(kept.unwrap_or((source, Err(String::new()))));
        }
    }

    fn poll_files(&mut self) {
        let has_files = self.reload_changed();
        let has_keys = self.load_automatic();
        if has_files || has_keys || self.validity != self.current_validity() {
            self.publish();
        }
    }

    /// Tries to load each automatic source that is not loaded yet, and returns whether one has
    /// succeeded. An issued chain comes with the cluster's replicated state. That state omits the
    /// certificate's key, so the key file may arrive later from another node.
    ///
    /// A failed source keeps its error until the next attempt. Clients get a loaded certificate
    /// only after the caller has called `publish`.
    fn load_automatic(&mut self) -> bool {
        let mut changed = false;
        for (source, result) in &mut self.automatic {
            if result.is_ok() {
                continue;
            }

            *result = match source {
                AutomaticSource::FormerFile(spec) => {
                    LoadedCertificate::read(spec, &self.provider).map_err(|error| error.to_string())
                }
                AutomaticSource::Issued(hosts, issued) => {
                    // The chain has no file, so errors show its host names in place of a path.
                    let name = hosts.to_string();
                    let key = self.key_directory.join(issued.key.file_name());
                    LoadedCertificate::with_chain(
                        issued.chain.as_bytes(),
                        Path::new(&name),
                        &key,
                        &self.provider,
                    )
                    .map_err(|error| {
                        format!(
                            "the key of certificate `{name}` has not arrived from another node: \
                             {error}"
                        )
                    })
                }
            };
            changed |= result.is_ok();
        }
        changed
    }

    fn files(&self) -> impl Iterator<Item = &LoadedCertificate> {
        self.specs
            .iter()
            .filter_map(|spec| self.loaded.get(&spec.name))
    }

    fn automatic(&self) -> impl Iterator<Item = &LoadedCertificate> {
        self.automatic
            .iter()
            .filter_map(|(_, result)| result.as_ref().ok())
    }

    fn current_validity(&self) -> Vec<bool> {
        let now = unix_seconds();
        self.files()
            .chain(self.automatic())
            .map(|loaded| loaded.is_valid(now))
            .collect()
    }

    /// Reloads changed files and returns whether the state changed.
    fn reload_changed(&mut self) -> bool {
        let mut changed = false;
        for spec in self.specs.clone() {
            let stamps = [file_stamp(&spec.chain), file_stamp(&spec.key)];
            // Retry unusable files, because they may have been read while being written.
            if self.seen.get(&spec.name) == Some(&stamps) && !self.problems.contains_key(&spec.name)
            {
                continue;
            }
            self.seen.insert(spec.name.clone(), stamps);
            let read = LoadedCertificate::read(&spec, &self.provider);
            changed |= self.record_read(spec.name, read);
        }
        changed
    }

    /// Stores and logs the result of a read. Returns whether the state changed.
    fn record_read(
        &mut self,
        name: CertificateName,
        read: Result<LoadedCertificate, CertificateError>,
    ) -> bool {
        match read {
            Ok(loaded) => {
                tracing::info!(certificate = %name, hosts = ?loaded.hosts, "loaded a certificate");
                loads("ok").increment(1);
                expiry_gauge(&name).set(loaded.expires as f64);
                self.problems.remove(&name);
                self.loaded.insert(name, loaded);
                true
            }
            Err(error) => {
                let problem = error.to_string();
                if self.problems.get(&name) == Some(&problem) {
                    // Each poll retries an unusable file, so the same problem is logged only once.
                    return false;
                }

                let has_former = self.loaded.contains_key(&name);
                tracing::warn!(
                    certificate = %name,
                    %error,
                    "certificate cannot be used{}",
                    if has_former { "; the previous one stays in use" } else { "" }
                );
                loads(FAILED).increment(1);
                self.problems.insert(name, problem);
                true
            }
        }
    }

    /// Activates three sets of certificates: valid files, valid automatic ones, and all loaded
    /// ones. A handshake uses the first set that has the requested name, so an expired certificate
    /// is a last resort.
    ///
    /// Also stores each certificate's state for [`CertificateWatcher::state`], which shows whether
    /// this node can serve clients.
    fn publish(&mut self) {
        // `poll_files` compares with this, and publishes again when a certificate expires or
        // becomes valid.
        self.validity = self.current_validity();
        let now = unix_seconds();
        self.resolver.set(vec![
            Certificates::new(self.files().filter(|loaded| loaded.is_valid(now))),
            Certificates::new(self.automatic().filter(|loaded| loaded.is_valid(now))),
            Certificates::new(self.files().chain(self.automatic())),
        ]);

        let state = |name: String, loaded: Option<&LoadedCertificate>, problem: Option<&String>| {
            CertificateState {
                name,
                hosts: loaded
                    .map(|loaded| loaded.hosts.clone())
                    .unwrap_or_default(),
                begins: loaded.map(|loaded| loaded.begins),
                expires: loaded.map(|loaded| loaded.expires),
                problem: problem.cloned(),
            }
        };

        let files = self.specs.iter().map(|spec| &spec.name);
        let files = files.map(|name| {
            state(
                name.to_string(),
                self.loaded.get(name),
                self.problems.get(name),
            )
        });

        let automatic = self.automatic.iter().map(|(source, result)| {
            let name = match source {
                AutomaticSource::Issued(hosts, _) => hosts.to_string(),
                AutomaticSource::FormerFile(spec) => spec.name.to_string(),
            };
            state(name, result.as_ref().ok(), result.as_ref().err())
        });
        self.state.store(Arc::new(CertificatesState {
            certificates: files.collect(),
            automatic: automatic.collect(),
            available_until: self.available_until,
        }));
    }
}

#[cfg(test)]
mod tests;
