//! The faults of the soak test, in their order.

use crate::error::BenchError;
use crate::rig::Rig;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_lab::wan::LinkShape;
use twinsite_model::spec::{RouteSpec, UpstreamSpec};
use twinsite_model::{MoveKind, NodeName};

/// One fault. Only the second node of a site is ever killed, so that the other nodes show what
/// accumulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SoakFault {
    OwnerKilled,
    UpstreamKilled,
    OwnerCutOff,
    RedisKilled,
    SitesCut,
    NamesReplaced,
    OwnerFrozen,
    UpstreamErrors,
    LeaderFrozen,
    RedisFlushed,
}

impl SoakFault {
    pub(super) const ALL: [Self; 10] = [
        Self::OwnerKilled,
        Self::UpstreamKilled,
        Self::OwnerCutOff,
        Self::RedisKilled,
        Self::SitesCut,
        Self::NamesReplaced,
        Self::OwnerFrozen,
        Self::UpstreamErrors,
        Self::LeaderFrozen,
        Self::RedisFlushed,
    ];

    /// Begins the fault. `number` counts the faults, and selects the victim.
    pub(super) async fn inject(self, rig: &mut Rig, number: usize) -> Result<(), BenchError> {
        let layout = rig.cluster.layout().clone();
        let round = number / Self::ALL.len();
        let at_site: Vec<_> = layout
            .nodes_at(&layout.sites[round % 2])
            .map(|node| node.name.clone())
            .collect();

        let survivor = &at_site[0];
        let victim = &at_site[1];

        let instance = &layout.instances[round % layout.instances.len()].name;
        match self {
            Self::OwnerKilled => {
                make_owner(rig, victim).await?;
                rig.cluster.kill(&ProcessName::Node(victim.clone())).await?;
            }
            Self::OwnerFrozen => {
                make_owner(rig, victim).await?;
                rig.cluster.freeze(&ProcessName::Node(victim.clone()))?;
            }
            Self::OwnerCutOff => {
                make_owner(rig, survivor).await?;
                rig.cluster.cut_host(survivor)?;
            }
            Self::LeaderFrozen => {
                // The guardian would kill a frozen owner.
                make_owner(rig, victim).await?;
                let leader = rig
                    .api
                    .state()
                    .await?
                    .health
                    .and_then(|health| health.leader);
                for node in layout.nodes.iter().filter(|node| Some(node.id.0) == leader) {
                    rig.cluster.freeze(&ProcessName::Node(node.name.clone()))?;
                }
            }
            Self::SitesCut => {
                for (from, to) in [(0, 1), (1, 0)] {
                    rig.cluster.set_link(
                        &layout.sites[from],
                        &layout.sites[to],
                        LinkShape {
                            cut: true,
                            ..LinkShape::default()
                        },
                    )?;
                }
            }
            Self::UpstreamKilled => {
                rig.cluster
                    .kill(&ProcessName::Instance(instance.clone()))
                    .await?;
            }
            Self::UpstreamErrors => rig.cluster.set_answers(instance, ResponseMode::Errors)?,
            Self::RedisKilled => rig.cluster.kill(&ProcessName::Redis).await?,
            Self::RedisFlushed => rig.cluster.flush_redis().await?,
            Self::NamesReplaced => replace_names(rig, number).await?,
        }
        Ok(())
    }
}

pub(super) async fn make_owner(rig: &Rig, node: &NodeName) -> Result<(), BenchError> {
    if rig.owner().await? == *node {
        return Ok(());
    }
    rig.move_ip(
        MoveKind::Switchover,
        rig.cluster.layout().floating_ip.as_str(),
        node,
    )
    .await
}

/// Replaces five unreachable upstreams and their route by others with new names.
pub(super) async fn replace_names(rig: &mut Rig, number: usize) -> Result<(), BenchError> {
    let mut new = rig.cluster.layout().spec();
    let host = rig.cluster.layout().instances[0].address.ip();
    let upstream = |n| {
        Some(UpstreamSpec::new(
            format!("gone-{number}-{n}").parse().ok()?,
            new.sites[0].name.clone(),
            format!("{host}:{n}"),
        ))
    };

    let gone: Vec<_> = (1..=5).filter_map(upstream).collect();
    let route = format!("gone-{number}").parse().map(|name| RouteSpec {
        hosts: vec![format!("gone-{number}.example.org")],
        upstreams: gone.iter().map(|upstream| upstream.name.clone()).collect(),
        ..RouteSpec::new(name)
    });
    new.routes.splice(0..0, route);
    new.upstreams.extend(gone);
    rig.apply(|spec| *spec = new).await.map(drop)
}

/// Ends every fault, and waits until the cluster has recovered.
pub(super) async fn repair(rig: &mut Rig) -> Result<(), BenchError> {
    rig.cluster.mend()?;
    for process in rig.cluster.processes() {
        rig.cluster.thaw(&process)?;
        rig.cluster.start_process(&process)?;
    }
    for node in rig.voters() {
        rig.wait_ready(&node).await?;
    }
    rig.settle().await?;
    rig.api.reset_breaker().await?;
    Ok(())
}
