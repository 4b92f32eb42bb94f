//! The two systems under test, behind one trait.

use super::keepalived::Keepalived;
use super::{ApiClientFactory, Cause, CompareError, System, layout};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use twinsite_drill::cluster_api::ClusterApi;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::LeaderRequirement;
use twinsite_drill::scenario::network_fault::LossPercent;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_lab::engine::{self, DrillBackend};
use twinsite_lab::lab::LabNetwork;
use twinsite_lab::layout::Layout;
use twinsite_lab::process::{Cluster, ClusterOptions, Launcher};
use twinsite_lab::wan::LinkShape;
use twinsite_model::{NodeName, Profile};

/// Timeout for a system to become ready.
pub(super) const READY_MAX: Duration = Duration::from_mins(1);

/// Interval between readiness checks.
const READY_AGAIN: Duration = Duration::from_millis(200);

/// A running system that keeps the floating address of a lab on one of its hosts.
pub(super) trait SystemUnderTest: Send {
    /// Returns the layout of the hosts.
    fn layout(&self) -> &Layout;

    /// Waits until the system reports that it is ready.
    fn ready(&mut self) -> BoxFuture<'_, Result<(), CompareError>>;

    /// Applies the system's part of a cause to the owner's host. The lab applies network cuts.
    fn apply_cause<'a>(
        &'a mut self,
        cause: Cause,
        owner: &'a NodeName,
    ) -> BoxFuture<'a, Result<(), CompareError>>;

    /// Undoes the cause.
    fn repair(&mut self) -> Result<(), CompareError>;

    /// Stops the system.
    fn end(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// Starts a system on the hosts of a lab.
pub(super) async fn start(
    lab: &Arc<LabNetwork>,
    system: System,
    launcher: &Launcher,
    connect: &ApiClientFactory<'_>,
) -> Result<Box<dyn SystemUnderTest>, CompareError> {
    let keepalived = |advert| -> Result<Box<dyn SystemUnderTest>, CompareError> {
        let layout = layout(Profile::Wan);
        let keepalived = Keepalived::start(Arc::clone(lab), &layout, launcher.clone(), advert)?;
        Ok(Box::new(KeepalivedSystem { keepalived, layout }))
    };
    let profile = match system {
        System::KeepalivedSecond => return keepalived(Duration::from_secs(1)),
        System::KeepalivedTenth => return keepalived(Duration::from_millis(100)),
        System::TwinsiteWan => Profile::Wan,
        System::TwinsiteRegion => Profile::Region,
        System::TwinsiteLan => Profile::Lan,
    };

    let options = ClusterOptions {
        launcher: launcher.clone(),
        directory: None,
        profile,
        shape: super::shape(),
        store: StoreChoice::Embedded,
        lab: Some(Arc::clone(lab)),
    };
    let cluster = Cluster::start(options, &mut |_| ()).await?;
    let api = connect(&cluster)?;

    if profile == Profile::Region {
        let loss = LossPercent::try_from(1).unwrap_or_default();
        shape_all_links(
            &cluster,
            LinkShape {
                delay: Duration::from_millis(5),
                loss,
                ..LinkShape::default()
            },
        )?;
    }
    Ok(Box::new(TwinsiteSystem { cluster, api }))
}

fn shape_all_links(cluster: &Cluster, shape: LinkShape) -> Result<(), CompareError> {
    let sites = &cluster.layout().sites;
    for from in sites {
        for to in sites.iter().filter(|to| *to != from) {
            cluster.set_link(from, to, shape)?;
        }
    }
    Ok(())
}

struct KeepalivedSystem {
    keepalived: Keepalived,
    layout: Layout,
}

impl SystemUnderTest for KeepalivedSystem {
    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn ready(&mut self) -> BoxFuture<'_, Result<(), CompareError>> {
        // keepalived reports no status. The trial waits for one steady host with every system
        // anyway.
        Box::pin(async { Ok(()) })
    }

    fn apply_cause<'a>(
        &'a mut self,
        cause: Cause,
        owner: &'a NodeName,
    ) -> BoxFuture<'a, Result<(), CompareError>> {
        Box::pin(async move {
            match cause {
                Cause::HostCut => {}
                Cause::Killed => self.keepalived.kill(owner).await?,
                Cause::Frozen => self.keepalived.freeze(owner)?,
                Cause::Planned => self.keepalived.leave(owner)?,
            }
            Ok(())
        })
    }

    fn repair(&mut self) -> Result<(), CompareError> {
        Ok(self.keepalived.repair()?)
    }

    fn end(self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(self.keepalived.stop())
    }
}

struct TwinsiteSystem {
    cluster: Cluster,
    api: Box<dyn ClusterApi>,
}

impl SystemUnderTest for TwinsiteSystem {
    fn layout(&self) -> &Layout {
        self.cluster.layout()
    }

    fn ready(&mut self) -> BoxFuture<'_, Result<(), CompareError>> {
        Box::pin(async move {
            // The cluster prefers this leader position anyway; the trial does not wait for the
            // automatic transfer.
            let leader = LeaderRequirement::AwayFromOwnerSite;
            let deadline = Instant::now() + READY_MAX;
            loop {
                // Restart exited processes as the systemd units would, because on a busy machine a
                // guardian may kill its node.
                self.repair()?;
                let left = deadline.saturating_duration_since(Instant::now());
                match engine::make_ready(&mut self.cluster, self.api.as_ref(), leader, left).await {
                    // Without the reset, three faults in a row count as a crash loop, and the third
                    // move waits.
                    Ok(_) => return Ok(self.api.reset_breaker().await?),
                    Err(error) if left.is_zero() => return Err(error.into()),
                    Err(_) => sleep(READY_AGAIN).await,
                }
            }
        })
    }

    fn apply_cause<'a>(
        &'a mut self,
        cause: Cause,
        owner: &'a NodeName,
    ) -> BoxFuture<'a, Result<(), CompareError>> {
        let node = ProcessName::Node(owner.clone());
        Box::pin(async move {
            match cause {
                Cause::HostCut => {}
                Cause::Killed => self.cluster.kill(&node).await?,
                Cause::Frozen => self.cluster.freeze(&node)?,
                Cause::Planned => {
                    let layout = self.cluster.layout();
                    let here = layout.node(owner).map(|node| node.site.clone());
                    let other = layout
                        .serving_sites()
                        .find(|site| Some(*site) != here.as_ref())
                        .cloned();
                    if let Some(other) = other {
                        self.api.switchover(&other).await?;
                    }
                }
            }
            Ok(())
        })
    }

    fn repair(&mut self) -> Result<(), CompareError> {
        for process in DrillBackend::processes(&self.cluster) {
            self.cluster.thaw(&process)?;
            self.cluster.start_process(&process)?;
        }
        Ok(())
    }

    fn end(self: Box<Self>) -> BoxFuture<'static, ()> {
        // The next system uses the same lab. These links exist, because they were shaped before.
        drop(shape_all_links(&self.cluster, LinkShape::default()));
        Box::pin(self.cluster.stop())
    }
}
