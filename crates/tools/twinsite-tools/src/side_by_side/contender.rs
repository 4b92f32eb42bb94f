//! The two systems under test, behind one trait.

use super::keepalived::Keepalived;
use super::{Cause, CompareError, Connect, System, layout};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use twinsite_drill::engine::{self, Backend, ClusterApi};
use twinsite_drill::scenario::LeaderPlace;
use twinsite_model::{NodeName, Profile};
use twinsite_testbed::lab::Lab;
use twinsite_testbed::layout::{Layout, Store};
use twinsite_testbed::process::{Cluster, ClusterOptions, Launcher, ProcessName};

/// Timeout for a system to become ready.
pub(super) const READY_MAX: Duration = Duration::from_mins(1);

/// Interval between readiness checks.
const READY_AGAIN: Duration = Duration::from_millis(200);

/// A running system that keeps the floating address of a lab on one of its hosts.
pub(super) trait Contender: Send {
    /// Returns the layout of the hosts.
    fn layout(&self) -> &Layout;

    /// Waits until the system reports that it is ready.
    fn ready(&mut self) -> BoxFuture<'_, Result<(), CompareError>>;

    /// Applies the system's part of a cause to the owner's host. The lab applies network cuts.
    fn meet<'a>(&'a mut self, cause: Cause, owner: &'a NodeName) -> BoxFuture<'a, Result<(), CompareError>>;

    /// Undoes the cause.
    fn repair(&mut self) -> Result<(), CompareError>;

    /// Stops the system.
    fn end(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// Starts a system on the hosts of a lab.
pub(super) async fn start(
    lab: &Arc<Lab>,
    system: System,
    launcher: &Launcher,
    connect: &Connect<'_>,
) -> Result<Box<dyn Contender>, CompareError> {
    let keepalived = |advert| -> Result<Box<dyn Contender>, CompareError> {
        let layout = layout(Profile::Wan);
        let keepalived = Keepalived::start(Arc::clone(lab), &layout, launcher.clone(), advert)?;
        Ok(Box::new(WithKeepalived { keepalived, layout }))
    };
    let profile = match system {
        System::KeepalivedSecond => return keepalived(Duration::from_secs(1)),
        System::KeepalivedTenth => return keepalived(Duration::from_millis(100)),
        System::TwinsiteWan => Profile::Wan,
        System::TwinsiteLan => Profile::Lan,
    };
    let options = ClusterOptions {
        launcher: launcher.clone(),
        directory: None,
        profile,
        shape: super::shape(),
        store: Store::Embedded,
        lab: Some(Arc::clone(lab)),
    };
    let cluster = Cluster::start(options, &mut |_| ()).await?;
    let api = connect(&cluster)?;
    Ok(Box::new(WithTwinsite { cluster, api }))
}

struct WithKeepalived {
    keepalived: Keepalived,
    layout: Layout,
}

impl Contender for WithKeepalived {
    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn ready(&mut self) -> BoxFuture<'_, Result<(), CompareError>> {
        // keepalived reports no status. The trial waits for one steady host with every system anyway.
        Box::pin(async { Ok(()) })
    }

    fn meet<'a>(&'a mut self, cause: Cause, owner: &'a NodeName) -> BoxFuture<'a, Result<(), CompareError>> {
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

struct WithTwinsite {
    cluster: Cluster,
    api: Box<dyn ClusterApi>,
}

impl Contender for WithTwinsite {
    fn layout(&self) -> &Layout {
        self.cluster.layout()
    }

    fn ready(&mut self) -> BoxFuture<'_, Result<(), CompareError>> {
        Box::pin(async move {
            // The cluster prefers this leader position anyway; the trial does not wait for the automatic transfer.
            let leader = LeaderPlace::AwayFromOwnerSite;
            let deadline = Instant::now() + READY_MAX;
            loop {
                // Restart exited processes as the systemd units would, because on a busy machine a guardian
                // may kill its node.
                self.repair()?;
                let left = deadline.saturating_duration_since(Instant::now());
                match engine::made_ready(&mut self.cluster, self.api.as_ref(), leader, left).await {
                    // Without the reset, three faults in a row count as a crash loop, and the third move waits.
                    Ok(_) => return Ok(self.api.reset_breaker().await?),
                    Err(error) if left.is_zero() => return Err(error.into()),
                    Err(_) => sleep(READY_AGAIN).await,
                }
            }
        })
    }

    fn meet<'a>(&'a mut self, cause: Cause, owner: &'a NodeName) -> BoxFuture<'a, Result<(), CompareError>> {
        let node = ProcessName::Node(owner.clone());
        Box::pin(async move {
            match cause {
                Cause::HostCut => {}
                Cause::Killed => self.cluster.kill(&node).await?,
                Cause::Frozen => self.cluster.freeze(&node)?,
                Cause::Planned => {
                    let layout = self.cluster.layout();
                    let here = layout.node(owner).map(|node| node.site.clone());
                    let other = layout.serving_sites().find(|site| Some(*site) != here.as_ref()).cloned();
                    if let Some(other) = other {
                        self.api.switchover(&other).await?;
                    }
                }
            }
            Ok(())
        })
    }

    fn repair(&mut self) -> Result<(), CompareError> {
        for process in Backend::processes(&self.cluster) {
            self.cluster.thaw(&process)?;
            self.cluster.start_process(&process)?;
        }
        Ok(())
    }

    fn end(self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(self.cluster.stop())
    }
}
