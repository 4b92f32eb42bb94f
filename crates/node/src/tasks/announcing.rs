//! Delivers `announcedIp` to this site's meeting instances, and reads it back. What to deliver, and when, is decided in
//! `twinsite-agents`.

use super::observe::outside_view;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{Notify, watch};
use twinsite_agents::{Instances, Outside};
use twinsite_announce::{Announcement, Announcer, Endpoint, Reconciled, Told};
use twinsite_connector::Target;
use twinsite_controller::OutsideView;
use twinsite_health::{AnnouncedPage, OutsideAnswers, ReadBack};
use twinsite_model::{ClusterName, ClusterSpec, FloatingIpName, UpstreamName};

/// Names that sites announce in place of their addresses.
#[derive(Debug, Clone, Default)]
pub(super) struct Names(Arc<Mutex<BTreeMap<IpAddr, String>>>);

impl Names {
    fn configure(&self, spec: &ClusterSpec) {
        let named =
            spec.sites.iter().filter_map(|site| Some((site.announced_ip?, site.announced_name.clone()?)));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = named.collect();
    }

    /// The name that stands for an address, if there is one.
    fn of(&self, address: IpAddr) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&address).cloned()
    }

    /// What an instance announces, as an address.
    fn address(&self, announced: &str) -> Option<IpAddr> {
        announced.parse().ok().or_else(|| {
            let names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            names.iter().find(|(_, name)| *name == announced).map(|(address, _)| *address)
        })
    }
}

/// A handle to the delivery.
#[derive(Clone)]
pub(super) struct Announced {
    /// Told when something changed that an announcement may follow from.
    pub again: Arc<Notify>,
    /// Where instances ask, and say what they announce.
    pub endpoint: Endpoint,
    names: Names,
    read_back: Arc<ReadBack>,
    instances: Arc<Vec<UpstreamName>>,
}

impl Announced {
    /// For the instances of this node's configuration.
    pub(super) fn new(read_back: Arc<ReadBack>, instances: Vec<UpstreamName>) -> Self {
        let endpoint = Endpoint::new(instances.iter().cloned());
        let (again, names) = (Arc::default(), Names::default());
        Self { again, endpoint, names, read_back, instances: Arc::new(instances) }
    }

    /// Follows a new specification.
    pub(super) fn configure(&self, spec: &ClusterSpec) {
        self.names.configure(spec);
        let mine = spec.upstreams.iter().filter(|upstream| self.instances.contains(&upstream.name));
        self.read_back
            .configure(mine.map(|upstream| (upstream.name.clone(), Target::of(upstream))).collect());
    }

    /// Delivers through these files, and where instances ask.
    pub(super) fn files(&self, announcer: Announcer) -> Files {
        Files { announcer: Some(announcer), announced: self.clone() }
    }

    /// What the instances announce.
    pub(super) fn seen(&self) -> SeenAnnounced {
        SeenAnnounced {
            read_back: self.read_back.announced(),
            told: self.endpoint.told(),
            names: self.names.clone(),
        }
    }
}

/// What the instances of this node announce: by their own answers, or else by what they said when they asked.
pub(super) struct SeenAnnounced {
    read_back: watch::Receiver<BTreeMap<UpstreamName, AnnouncedPage>>,
    told: watch::Receiver<BTreeMap<UpstreamName, Told>>,
    names: Names,
}

impl SeenAnnounced {
    /// The address of each instance that responds. The error is its invalid text, or `None` if it does not report one.
    pub(super) fn now(&self) -> BTreeMap<UpstreamName, Result<IpAddr, Option<String>>> {
        let parse = |text: String| self.names.address(&text).ok_or(Some(text));
        let mut all = BTreeMap::new();
        for (upstream, told) in self.told.borrow().iter() {
            all.extend(
                told.announces().map(|text| (upstream.clone(), parse(text.escape_debug().to_string()))),
            );
        }
        for (upstream, page) in self.read_back.borrow().iter() {
            let known = all.entry(upstream.clone()).or_insert(Err(None));
            if let AnnouncedPage::Text(text) = page {
                *known = parse(text.clone());
            }
        }
        all
    }

    /// Ends when one announces something else.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.read_back.changed() => {}
            Ok(()) = self.told.changed() => {}
            else => std::future::pending().await, // the node ends
        }
    }
}

/// The files of this node's instances, written where it may take its time.
pub(super) struct Files {
    announcer: Option<Announcer>,
    announced: Announced,
}

impl Instances for Files {
    async fn deliver(&mut self, wanted: Announcement) -> Option<Vec<Reconciled>> {
        let mut writer = self.announcer.take()?;
        let name = self.announced.names.of(wanted.address);
        let text = name.clone().unwrap_or_else(|| wanted.address.to_string());
        let written = tokio::task::spawn_blocking(move || {
            let done = writer.reconcile(&wanted, name.as_deref());
            (writer, done)
        });
        let (writer, done) = written.await.ok()?; // an error only at the end of the process
        self.announcer = Some(writer);
        for delivered in done.iter().filter(|delivered| delivered.result.is_ok()) {
            self.announced.endpoint.publish(&delivered.upstream, &text);
        }
        Some(done)
    }

    fn read_soon(&self) {
        self.announced.read_back.read_soon();
    }
}

/// What probes from here found.
pub(super) struct Probed(pub watch::Receiver<OutsideAnswers>);

impl Outside for Probed {
    fn answers(&mut self, cluster: &ClusterName) -> BTreeMap<FloatingIpName, OutsideView> {
        let answers = self.0.borrow_and_update();
        answers.iter().map(|(ip, answer)| (ip.clone(), outside_view(answer.for_cluster(cluster)))).collect()
    }

    async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await; // the probes have ended, and so will the node
        }
    }
}
