//! The announcement files of the meeting instances: one address file and one token per instance.
//! The files outlive the nodes, and every node writes the files of its site.

use super::probe_model::ProbeModel;
use crate::clock::TrueTime;
use crate::runtime::{Executor, Raft, SimRuntime};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use twinsite_announce::{
    AnnounceError, Announcement, AnnouncementDiff, ReconcileResult, StoredAnnouncement, compare,
};
use twinsite_cluster_tasks::{InstanceClient, timing};
use twinsite_consensus::AsyncRuntime;
use twinsite_model::{ClusterSpec, NodeId, SessionToken, SiteName, UpstreamName};

/// Maximum wait for another process's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time to write a file to disk.
const WRITE_DELAY_MAX: Duration = Duration::from_millis(8);
/// Maximum time for an instance to report its announced address.
const REPORT_DELAY_MAX: Duration = Duration::from_millis(10);
/// After a delivery, read-back speeds up by `HURRY_FACTOR` for `HURRIED` rounds.
const HURRY_FACTOR: u32 = 5;
const HURRIED: u32 = 10;

#[derive(Debug)]
pub(crate) struct WriteRecord {
    pub(crate) upstream: UpstreamName,
    pub(crate) site: SiteName,
    pub(crate) by: NodeId,
    pub(crate) wanted: Announcement,
    /// Start of the delivery. A node can be frozen between its decision and the write.
    pub(crate) decided: TrueTime,
    /// The newest token stored with the file since it was last edited manually.
    pub(crate) newest: Option<SessionToken>,
    /// The newest token under which a node of the site had answered for the address before.
    pub(crate) answered: Option<SessionToken>,
}

#[derive(Debug)]
struct File {
    site: SiteName,
    there: StoredAnnouncement,
    newest: Option<SessionToken>,
    lock: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct FileStore {
    files: BTreeMap<UpstreamName, File>,
    written: Vec<WriteRecord>,
    late: u64,
}

/// The files of all instances. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Files(Arc<Mutex<FileStore>>);

impl Files {
    /// Creates an empty file for every instance.
    pub(crate) fn new(spec: &ClusterSpec) -> Self {
        let file = |site: &SiteName| File {
            site: site.clone(),
            there: StoredAnnouncement::default(),
            newest: None,
            lock: Arc::default(),
        };
        let files = spec
            .upstreams
            .iter()
            .map(|upstream| (upstream.name.clone(), file(&upstream.site)));
        Self(Arc::new(Mutex::new(FileStore {
            files: files.collect(),
            ..FileStore::default()
        })))
    }

    fn store(&self) -> MutexGuard<'_, FileStore> {
        self.0.lock()
    }

    /// Returns every instance's site and announced address.
    pub(crate) fn announced(&self) -> Vec<(UpstreamName, SiteName, Option<IpAddr>)> {
        let file_store = self.store();
        let files = file_store.files.iter();
        files
            .map(|(upstream, file)| (upstream.clone(), file.site.clone(), file.there.address))
            .collect()
    }

    /// Simulates a manual edit of one file.
    pub(crate) fn touch(
        &self,
        place: usize,
        change: impl FnOnce(&mut StoredAnnouncement),
    ) -> Option<UpstreamName> {
        let mut file_store = self.store();
        let (upstream, file) = file_store.files.iter_mut().nth(place)?;
        change(&mut file.there);
        file.newest = file.there.token;
        Some(upstream.clone())
    }

    pub(crate) fn count(&self) -> usize {
        self.store().files.len()
    }

    /// Takes the writes since the last call, and the number of writes rejected as stale.
    pub(crate) fn take_written(&self) -> (Vec<WriteRecord>, u64) {
        let mut file_store = self.store();
        (
            std::mem::take(&mut file_store.written),
            std::mem::take(&mut file_store.late),
        )
    }

    fn of(&self, site: &SiteName) -> BTreeMap<UpstreamName, Option<IpAddr>> {
        let file_store = self.store();
        let files = file_store
            .files
            .iter()
            .filter(|(_, file)| file.site == *site);
        files
            .map(|(upstream, file)| (upstream.clone(), file.there.address))
            .collect()
    }

    /// Starts a node's read-back of its site's announcements. It runs until the node's process
    /// ends.
    pub(crate) fn read_back(
        &self,
        site: SiteName,
        raft: Raft,
        soon: Arc<Notify>,
    ) -> watch::Receiver<BTreeMap<UpstreamName, Option<IpAddr>>> {
        let files = self.clone();
        let known = watch::Sender::default();
        let announced = known.subscribe();

        let mut random = Executor::random();
        drop(SimRuntime::spawn(async move {
            let mut hurried = 0_u32;
            loop {
                let lease = timing(&raft).lease;
                let every = (lease / 2).clamp(Duration::from_millis(100), Duration::from_secs(1));
                let pause = if hurried > 0 {
                    every / HURRY_FACTOR
                } else {
                    every
                };
                hurried = hurried.saturating_sub(1);
                tokio::select! {
                    biased;
                    () = soon.notified() => hurried = HURRIED,
                    () = SimRuntime::sleep(pause) => {}
                }
                SimRuntime::sleep(up_to(&mut random, REPORT_DELAY_MAX)).await;

                let now = files.of(&site);
                known.send_if_modified(|known| {
                    let changed = *known != now;
                    *known = now;
                    changed
                });
            }
        }));
        announced
    }
}

fn up_to(random: &mut fastrand::Rng, max: Duration) -> Duration {
    Duration::from_nanos(random.u64(..=max.as_nanos() as u64))
}

/// The client of one node incarnation for the files of its site.
pub(crate) struct SimInstanceClient {
    pub(crate) me: NodeId,
    pub(crate) site: SiteName,
    pub(crate) files: Files,
    /// Source of the tokens under which each site has answered.
    pub(crate) sight: ProbeModel,
    /// Notified when a read-back is worthwhile.
    pub(crate) soon: Arc<Notify>,
    pub(crate) random: fastrand::Rng,
}

impl InstanceClient for SimInstanceClient {
    async fn deliver(&mut self, wanted: Announcement) -> Option<Vec<ReconcileResult>> {
        let decided = Executor::now();
        let mut done = Vec::new();
        for upstream in self.files.of(&self.site).into_keys() {
            let result = self.write(&upstream, wanted, decided).await;
            done.push(ReconcileResult { upstream, result });
        }
        Some(done)
    }

    fn read_soon(&self) {
        self.soon.notify_one();
    }
}

impl SimInstanceClient {
    /// Writes as the real implementation does: token first, under a lock with a timeout.
    async fn write(
        &mut self,
        upstream: &UpstreamName,
        wanted: Announcement,
        decided: TrueTime,
    ) -> Result<bool, AnnounceError> {
        let lock = self
            .files
            .store()
            .files
            .get(upstream)
            .map(|file| Arc::clone(&file.lock));
        let lock = lock.unwrap_or_default();
        let _held = SimRuntime::timeout(LOCK_TIMEOUT, lock.lock_owned())
            .await
            .ok();
        let missing = self.write_token(upstream, wanted, decided)?;
        if missing.token || missing.address {
            SimRuntime::sleep(up_to(&mut self.random, WRITE_DELAY_MAX)).await;
        }

        if missing.address {
            self.write_address(upstream, wanted, decided);
        }
        Ok(missing.address)
    }

    fn write_token(
        &self,
        upstream: &UpstreamName,
        wanted: Announcement,
        decided: TrueTime,
    ) -> Result<AnnouncementDiff, AnnounceError> {
        let mut file_store = self.files.store();
        let Some(file) = file_store.files.get_mut(upstream) else {
            return Ok(AnnouncementDiff {
                token: false,
                address: false,
            });
        };

        let missing = match compare(file.there, &wanted) {
            Ok(missing) => missing,
            Err(why) => {
                file_store.late += 1;
                return Err(AnnounceError::Stale {
                    path: PathBuf::from(upstream.as_str()),
                    why,
                });
            }
        };

        if missing.token {
            let site = file.site.clone();
            let newest = file.newest;
            file.there.token = Some(wanted.token);
            file.newest = newest.max(Some(wanted.token));

            let answered = self.sight.has_answered(&site, wanted.address);
            let upstream = upstream.clone();
            let by = self.me;
            file_store.written.push(WriteRecord {
                upstream,
                site,
                by,
                wanted,
                decided,
                newest,
                answered,
            });
        }

        Ok(missing)
    }

    fn write_address(&self, upstream: &UpstreamName, wanted: Announcement, decided: TrueTime) {
        let mut file_store = self.files.store();
        let Some(file) = file_store.files.get_mut(upstream) else {
            return;
        };

        file.there.address = Some(wanted.address);
        // A node that was paused meanwhile may write next to a newer token. The next comparison
        // repairs that.
        let site = file.site.clone();
        let by = self.me;
        let answered = self.sight.has_answered(&site, wanted.address);
        let upstream = upstream.clone();
        file_store.written.push(WriteRecord {
            upstream,
            site,
            by,
            wanted,
            decided,
            newest: None,
            answered,
        });
    }
}
