//! Reloads certificates when their files change. If a new file is unusable, the previous certificate stays active.

use super::certificates::{CertificateError, Certificates, LoadedCertificate, Resolver};
use super::preflight::validity_problem;
use arc_swap::ArcSwap;
use rustls::crypto::CryptoProvider;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use twinsite_model::spec::CertificateSpec;
use twinsite_model::{CertificateName, WallTime};

/// Interval between checks of the files.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The state of a node's certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificatesState {
    /// One entry per certificate of the specification, in its order.
    pub certificates: Vec<CertificateState>,
}

impl CertificatesState {
    /// Whether every certificate is loaded, if only in an older version.
    pub fn is_complete(&self) -> bool {
        self.certificates.iter().all(|certificate| certificate.expires.is_some())
    }

    /// Returns the reason why no client can be served now; `None` if some can. One valid certificate among
    /// several serves some clients, which is better than none.
    pub fn unusable_reason(&self, now: WallTime) -> Option<String> {
        let now = i64::try_from(now.0 / 1_000).unwrap_or(i64::MAX);
        let not_read = || "none was read yet".to_owned();
        let mut reasons = Vec::new();
        for certificate in &self.certificates {
            reasons.push(match certificate.begins.zip(certificate.expires) {
                // A valid certificate ends the search.
                Some((begins, expires)) => validity_problem(certificate.name.as_str(), begins, expires, now)?,
                None => certificate.problem.clone().unwrap_or_else(not_read),
            });
        }
        Some(reasons.into_iter().next().unwrap_or_else(not_read))
    }
}

/// One certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateState {
    /// Its name in the specification.
    pub name: CertificateName,
    /// The host names of the active certificate.
    pub hosts: Vec<String>,
    /// Start of validity in seconds since 1970; `None` if no certificate is active.
    pub begins: Option<i64>,
    /// End of validity in seconds since 1970; `None` if no certificate is active.
    pub expires: Option<i64>,
    /// The reason why the current files could not be loaded.
    pub problem: Option<String>,
}

/// Handle of the thread that watches the certificate files.
pub(super) struct CertificateWatcher {
    wanted: Mutex<Vec<CertificateSpec>>,
    sender: Sender<Vec<CertificateSpec>>,
    state: Arc<ArcSwap<CertificatesState>>,
}

impl CertificateWatcher {
    /// Starts the thread. It ends when the handle is dropped.
    pub(super) fn start(resolver: Arc<Resolver>, provider: Arc<CryptoProvider>) -> io::Result<Self> {
        loads(FAILED).increment(0); // Prometheus sees no increase in a series that has just appeared
        let (sender, inbox) = channel();
        let state = Arc::new(ArcSwap::default());
        let work = CertificateLoader {
            resolver,
            provider,
            state: Arc::clone(&state),
            specs: Vec::new(),
            loaded: BTreeMap::new(),
            seen: BTreeMap::new(),
            problems: BTreeMap::new(),
        };
        std::thread::Builder::new().name("certificates".to_owned()).spawn(move || work.run(&inbox))?;
        Ok(Self { wanted: Mutex::default(), sender, state })
    }

    /// Sets the certificates to load.
    pub(super) fn want(&self, certificates: &[CertificateSpec]) {
        let mut wanted = self.wanted.lock().unwrap_or_else(PoisonError::into_inner);
        if *wanted != certificates {
            *wanted = certificates.to_vec();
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

fn mark(path: &Path) -> FileStamp {
    let found = std::fs::metadata(path).ok()?;
    Some((found.dev(), found.ino(), found.mtime(), found.mtime_nsec(), found.len()))
}

fn named<'a>(specs: &'a [CertificateSpec], name: &CertificateName) -> Option<&'a CertificateSpec> {
    specs.iter().find(|spec| spec.name == *name)
}

const FAILED: &str = "failed";

fn loads(result: &'static str) -> metrics::Counter {
    metrics::counter!("twinsite_certificate_loads_total", "result" => result)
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
}

impl CertificateLoader {
    fn run(mut self, inbox: &Receiver<Vec<CertificateSpec>>) {
        loop {
            match inbox.recv_timeout(LOOK_EVERY) {
                Ok(specs) => self.follow(specs),
                Err(RecvTimeoutError::Timeout) => self.poll_files(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn follow(&mut self, specs: Vec<CertificateSpec>) {
        // Reload each certificate whose name or paths have changed.
        let known = std::mem::replace(&mut self.specs, specs);
        let specs = &self.specs;
        self.seen.retain(|name, _| named(specs, name) == named(&known, name));
        self.loaded.retain(|name, _| named(specs, name).is_some());
        self.problems.retain(|name, _| named(specs, name).is_some());
        self.reload_changed();
        self.publish();
    }

    fn poll_files(&mut self) {
        if self.reload_changed() {
            self.publish();
        }
    }

    /// Reloads changed files and returns whether the state changed.
    fn reload_changed(&mut self) -> bool {
        let mut changed = false;
        for spec in self.specs.clone() {
            let marks = [mark(&spec.chain), mark(&spec.key)];
            // Retry unusable files, because they may have been read while being written.
            if self.seen.get(&spec.name) == Some(&marks) && !self.problems.contains_key(&spec.name) {
                continue;
            }
            self.seen.insert(spec.name.clone(), marks);
            let read = LoadedCertificate::read(&spec, &self.provider);
            changed |= self.note(spec.name, read);
        }
        changed
    }

    fn note(&mut self, name: CertificateName, read: Result<LoadedCertificate, CertificateError>) -> bool {
        match read {
            Ok(loaded) => {
                tracing::info!(certificate = %name, hosts = ?loaded.hosts, "loaded a certificate");
                loads("ok").increment(1);
                let expires = metrics::gauge!("twinsite_certificate_expires_seconds", "certificate" => name.to_string());
                expires.set(loaded.expires as f64);
                self.problems.remove(&name);
                self.loaded.insert(name, loaded);
                true
            }
            Err(error) => {
                let problem = error.to_string();
                if self.problems.get(&name) == Some(&problem) {
                    return false; // already logged
                }
                let former = self.loaded.contains_key(&name);
                tracing::warn!(certificate = %name, %error, "certificate cannot be used{}", if former { "; the previous one stays in use" } else { "" });
                loads(FAILED).increment(1);
                self.problems.insert(name, problem);
                true
            }
        }
    }

    fn publish(&self) {
        let in_order = || self.specs.iter().filter_map(|spec| self.loaded.get(&spec.name));
        self.resolver.set(Certificates::new(in_order()));
        let state = |spec: &CertificateSpec| {
            let loaded = self.loaded.get(&spec.name);
            CertificateState {
                name: spec.name.clone(),
                hosts: loaded.map(|loaded| loaded.hosts.clone()).unwrap_or_default(),
                begins: loaded.map(|loaded| loaded.begins),
                expires: loaded.map(|loaded| loaded.expires),
                problem: self.problems.get(&spec.name).cloned(),
            }
        };
        let certificates = self.specs.iter().map(state).collect();
        self.state.store(Arc::new(CertificatesState { certificates }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::wall_clock;
    use crate::tls::certificates::tests::written;
    use std::fs;

    fn work() -> CertificateLoader {
        CertificateLoader {
            resolver: Arc::default(),
            provider: Arc::new(twinsite_connector::crypto_provider()),
            state: Arc::default(),
            specs: Vec::new(),
            loaded: BTreeMap::new(),
            seen: BTreeMap::new(),
            problems: BTreeMap::new(),
        }
    }

    fn hosts(work: &CertificateLoader) -> Vec<Vec<String>> {
        work.state.load().certificates.iter().map(|certificate| certificate.hosts.clone()).collect()
    }

    #[test]
    fn only_a_valid_file_replaces_the_active_certificate() {
        let folder = tempfile::tempdir().unwrap();
        let one = written(&folder, "one", &["a.example"]);
        let two = written(&folder, "two", &["b.example"]);
        let mut work = work();
        work.follow(vec![one.clone(), two.clone()]);
        assert_eq!(hosts(&work), [["a.example"], ["b.example"]]);
        assert!(work.state.load().is_complete());

        fs::write(&one.chain, "not a certificate").unwrap();
        work.poll_files();
        assert_eq!(hosts(&work), [["a.example"], ["b.example"]], "the former one stays");
        let problem = work.state.load().certificates[0].problem.clone().unwrap();
        assert!(problem.contains("one.pem"), "{problem}");
        assert!(work.state.load().is_complete());

        written(&folder, "one", &["c.example"]);
        work.poll_files();
        assert_eq!(hosts(&work), [["c.example"], ["b.example"]]);
        assert_eq!(work.state.load().certificates[0].problem, None);

        work.follow(vec![two]);
        assert_eq!(hosts(&work), [["b.example"]]);
    }

    #[test]
    fn a_missing_certificate_does_not_block_the_others() {
        let folder = tempfile::tempdir().unwrap();
        let one = written(&folder, "one", &["a.example"]);
        let missing =
            CertificateSpec { name: "missing".parse().unwrap(), chain: "/none".into(), key: "/none".into() };
        let mut work = work();
        work.follow(vec![missing, one]);
        assert_eq!(hosts(&work), [vec![], vec!["a.example".to_owned()]]);
        assert!(!work.state.load().is_complete());
        assert_eq!(work.state.load().unusable_reason(wall_clock()), None);
    }

    #[test]
    fn having_no_certificate_is_reported_with_a_reason() {
        let now = wall_clock();
        let reason = CertificatesState::default().unusable_reason(now);
        assert_eq!(reason.as_deref(), Some("none was read yet"));
        let missing = CertificateSpec {
            name: "missing".parse().unwrap(),
            chain: "/none.pem".into(),
            key: "/none".into(),
        };
        let mut work = work();
        work.follow(vec![missing]);
        let state = work.state.load();
        assert!(state.unusable_reason(now).is_some_and(|why| why.contains("/none.pem")), "{state:?}");
    }

    #[test]
    fn a_certificate_outside_its_validity_is_unusable() {
        let state = |times: &[(i64, i64)]| CertificatesState {
            certificates: times
                .iter()
                .map(|(begins, expires)| CertificateState {
                    name: "meet".parse().unwrap(),
                    hosts: Vec::new(),
                    begins: Some(*begins),
                    expires: Some(*expires),
                    problem: None,
                })
                .collect(),
        };
        let at = |seconds: u64| WallTime(seconds * 1_000);
        let ended = state(&[(100, 200)]);
        assert_eq!(ended.unusable_reason(at(150)), None);
        assert!(ended.unusable_reason(at(200)).unwrap().contains("`meet` has ended"));
        assert!(ended.unusable_reason(at(99)).unwrap().contains("check the clock"));
        assert_eq!(state(&[(100, 200), (200, 300)]).unusable_reason(at(250)), None, "the other one serves");
    }
}
