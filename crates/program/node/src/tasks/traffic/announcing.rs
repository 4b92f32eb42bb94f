//! Delivers `announcedIp` to this site's meeting instances, and reads it back.
//! `twinsite-cluster-tasks` decides the value and the timing.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_announce::{
    AnnounceEndpoint, Announcement, Announcer, InstanceReport, ReconcileResult,
};
use twinsite_cluster_tasks::InstanceClient;
use twinsite_connector::ConnectTarget;
use twinsite_health::{AnnouncedPage, AnnouncementPoller};
use twinsite_model::{ClusterSpec, UpstreamName};
use twinsite_node_config::config::{HostConfig, NodeConfig, default_announced_file};

/// Host names that sites announce instead of their addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct AnnouncedNames(Arc<Mutex<BTreeMap<IpAddr, String>>>);

impl AnnouncedNames {
    fn configure(&self, spec: &ClusterSpec) {
        let named = spec
            .sites
            .iter()
            .filter_map(|site| Some((site.announced_ip?, site.announced_name.clone()?)));
        *self.0.lock() = named.collect();
    }

    /// Returns the name that stands for an address, if there is one.
    fn of(&self, address: IpAddr) -> Option<String> {
        self.0.lock().get(&address).cloned()
    }

    /// Resolves an instance's announced text to an address.
    fn address(&self, announced: &str) -> Option<IpAddr> {
        announced.parse().ok().or_else(|| {
            let names = self.0.lock();
            names
                .iter()
                .find(|(_, name)| *name == announced)
                .map(|(address, _)| *address)
        })
    }
}

/// Handle for delivering announced addresses.
#[derive(Clone)]
pub(crate) struct AnnouncementHandle {
    /// The endpoint at which instances fetch their address and report the one in use.
    pub endpoint: AnnounceEndpoint,
    names: AnnouncedNames,
    read_back: Arc<AnnouncementPoller>,
    config: Arc<NodeConfig>,
    /// This node's instances and their files, by the newest specification.
    files: Arc<Mutex<BTreeMap<UpstreamName, PathBuf>>>,
}

impl AnnouncementHandle {
    /// Starts reading back this node's instances.
    pub(crate) fn start(loaded: &HostConfig) -> Self {
        let interval = (loaded.spec.timing().lease / 2)
            .clamp(Duration::from_millis(100), Duration::from_secs(1));
        let read_back = Arc::new(AnnouncementPoller::start(
            loaded.node.dial.clone(),
            interval,
        ));

        let files = loaded.node.announced_files(&loaded.spec);
        let endpoint = AnnounceEndpoint::new(files.keys().cloned());
        Self {
            endpoint,
            names: AnnouncedNames::default(),
            read_back,
            config: Arc::new(loaded.node.clone()),
            files: Arc::new(Mutex::new(files)),
        }
    }

    /// Applies a new specification.
    pub(crate) fn configure(&self, spec: &ClusterSpec) {
        self.names.configure(spec);
        self.endpoint.set_forwarded(spec.media.forward);

        let files = self.config.announced_files(spec);
        self.endpoint.set_instances(files.keys().cloned());
        let mine = spec
            .http_upstreams()
            .filter(|upstream| files.contains_key(&upstream.name));
        self.read_back.configure(
            mine.map(|upstream| (upstream.name.clone(), ConnectTarget::of(upstream)))
                .collect(),
        );
        *self.files.lock() = files;
    }

    /// Returns a sink that delivers through the instances' files and through the endpoint.
    pub(crate) fn files(&self) -> AnnouncementFiles {
        AnnouncementFiles {
            announced: self.clone(),
        }
    }

    /// Returns a view of the addresses that the instances announce.
    pub(crate) fn view(&self) -> AnnouncementView {
        AnnouncementView {
            read_back: self.read_back.announced(),
            reports: self.endpoint.reports(),
            names: self.names.clone(),
        }
    }
}

/// The addresses that this node's instances announce, as read back from them or else as reported to
/// the endpoint.
pub(crate) struct AnnouncementView {
    read_back: watch::Receiver<BTreeMap<UpstreamName, AnnouncedPage>>,
    reports: watch::Receiver<BTreeMap<UpstreamName, InstanceReport>>,
    names: AnnouncedNames,
}

impl AnnouncementView {
    /// Returns the address of each responding instance. The error is its invalid text, or `None` if
    /// it reports no address.
    pub(crate) fn now(&self) -> BTreeMap<UpstreamName, Result<IpAddr, Option<String>>> {
        let parse = |text: String| self.names.address(&text).ok_or(Some(text));
        let mut all = BTreeMap::new();
        for (upstream, report) in self.reports.borrow().iter() {
            if let Some(text) = report.announces() {
                all.insert(upstream.clone(), parse(text.escape_debug().to_string()));
            }
        }

        for (upstream, page) in self.read_back.borrow().iter() {
            let known = all.entry(upstream.clone()).or_insert(Err(None));
            if let AnnouncedPage::Text(text) = page {
                *known = parse(text.clone());
            }
        }

        all
    }

    /// Completes when an instance's announcement changes.
    pub(crate) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.read_back.changed() => {}
            Ok(()) = self.reports.changed() => {}
            else => std::future::pending().await, // the node is shutting down
        }
    }
}

/// Writes the instances' address files on a blocking thread.
pub(crate) struct AnnouncementFiles {
    announced: AnnouncementHandle,
}

impl InstanceClient for AnnouncementFiles {
    async fn deliver(&mut self, wanted: Announcement) -> Option<Vec<ReconcileResult>> {
        let files = self.announced.files.lock().clone();
        let mut defaults = files
            .iter()
            .filter(|(name, file)| **file == default_announced_file(name));
        let default_folder = defaults
            .find_map(|(_, file)| file.parent())
            .map(PathBuf::from);
        let mut announcer = Announcer::new(files.into_iter().collect());
        let name = self.announced.names.of(wanted.address);
        let text = name.clone().unwrap_or_else(|| wanted.address.to_string());
        let written = tokio::task::spawn_blocking(move || {
            // A node that runs without its unit lacks this folder. The write reports any failure.
            drop(default_folder.map(std::fs::create_dir_all));
            announcer.reconcile(&wanted, name.as_deref())
        });
        let done = written.await.ok()?; // fails only during process shutdown

        for delivered in done.iter().filter(|delivered| delivered.result.is_ok()) {
            self.announced.endpoint.publish(&delivered.upstream, &text);
        }
        Some(done)
    }

    fn read_soon(&self) {
        self.announced.read_back.read_soon();
    }
}
