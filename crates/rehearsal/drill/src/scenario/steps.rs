//! The steps of a scenario.

use super::limit::Limit;
use super::network_fault::LossPercent;
use super::network_fault::NetworkFault;
use super::provider_plan::ProviderFaultSpec;
use super::response_mode::ResponseMode;
use super::target::{InstanceTarget, NodeTarget, SiteTarget};
use serde::Deserialize;
use twinsite_model::InterfaceName;
use twinsite_model::spec::{AnnounceMode, ClusterSpec, HumanDuration, PolicySpec};

/// One step of a scenario.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScenarioStep {
    /// The pause before the step.
    #[serde(default = "at_once")]
    pub after: Limit,
    #[serde(rename = "do")]
    pub action: Action,
}

fn at_once() -> Limit {
    Limit::fixed(std::time::Duration::ZERO)
}

fn no_pause() -> HumanDuration {
    HumanDuration(std::time::Duration::ZERO)
}

/// The possible actions of a step.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// kill -9.
    Kill(Processes),
    /// SIGSTOP.
    Freeze(Processes),
    /// SIGCONT, for the processes that still exist.
    Thaw(Processes),
    /// SIGTERM, and wait for the exit.
    Stop(Processes),
    /// Start the processes that are not running.
    Start(Processes),
    /// Break or repair Redis.
    Redis(RedisAction),
    /// Set how meeting instances respond from now on.
    Upstream(Upstream),
    /// Inject a fault at the provider of the floating address, in the syntax of
    /// `twinsite simulate-provider fault add`. Needs `topology.provider`.
    Provider(ProviderFaultSpec),
    /// Clear the provider faults that the drill has injected.
    HealProvider,
    /// Silently drop all traffic to and from these nodes' hosts. No link goes down. Lab only.
    CutHost(Hosts),
    /// Break one part of the network of these nodes' hosts, until `heal-links`. Lab only.
    NetworkFault(NetworkFaultStep),
    /// Freeze these nodes and their guardians, while the hosts' kernels keep running. Lab only,
    /// because on loopback addresses no kernel would end the hold.
    FreezeHost(Hosts),
    /// Remove all packet filter rules on these nodes' hosts. Lab only.
    FlushFirewall(Hosts),
    /// Drop client traffic to the floating address's port in the packet filter of these nodes'
    /// hosts. Lab only.
    ClosePort(Hosts),
    /// Allow client traffic to that port again.
    OpenPort(Hosts),
    /// Replace the client-facing certificate on these nodes' hosts with an expired one. Lab only.
    /// Needs `topology.https`.
    EndCertificate(Hosts),
    /// Fill these nodes' data disks. Needs `topology.disk_mib`.
    FillDisk(Hosts),
    /// Free the disk space again. Does not restart nodes that have exited.
    FreeDisk(Hosts),
    /// Drop all traffic from one site to another. The opposite direction stays open.
    Cut(Cut),
    /// Drop all traffic between this site and all others.
    Isolate(SiteTarget),
    /// Add delay, a rate limit or packet loss to one direction.
    Shape(ShapingStep),
    /// Restore all links, including those of hosts.
    HealLinks,
    /// Request a planned move.
    Switchover(MoveDestination),
    /// Request a move even if the owner is unhealthy.
    Failover(MoveDestination),
    /// Stop automatic moves.
    Pause(HumanDuration),
    /// Allow automatic moves.
    Resume,
    /// Close the breaker, so that earlier automatic moves no longer count.
    ResetBreaker,
    /// Transfer the leadership.
    Lead(Leadership),
    /// Change the agreed specification, as an operator does. The return phase restores it.
    Apply(SpecChange),
    /// Apply the specification that was in force before the last `apply`, as
    /// `twinsite spec rollback` does.
    Rollback,
    /// The offline recovery on one survivor, after everything else was stopped.
    Recover(RecoveryStep),
    /// Restart the nodes one by one, the owner last. Waits for a healthy cluster after each.
    RestartRolling,
    /// Wait for a condition. The step fails on timeout.
    Wait(WaitStep),
    /// Repeat some steps.
    Repeat(RepeatStep),
}

/// Processes of a cluster. Guardians come first, then nodes, then instances.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Processes {
    /// The guardians of these nodes.
    pub guardians: Option<NodeTarget>,
    /// These nodes.
    pub nodes: Option<NodeTarget>,
    /// These meeting instances.
    pub instances: Option<InstanceTarget>,
    /// The managed Redis servers on these nodes' hosts. Needs `topology.managed_redis`.
    pub redis: Option<NodeTarget>,
}

/// The possible actions on Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RedisAction {
    /// kill -9.
    Kill,
    /// Start Redis with its previous data.
    Start,
    /// SIGSTOP: Redis accepts connections but does not respond.
    Freeze,
    /// SIGCONT.
    Thaw,
    /// Delete all data.
    Flush,
    /// Make Redis a replica without a reachable primary. It serves reads and rejects writes.
    Replica,
    /// Make Redis writable again.
    Promote,
}

/// A change in how meeting instances respond.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upstream {
    /// The affected instances.
    pub instances: InstanceTarget,
    pub answer: ResponseMode,
}

/// The hosts of nodes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hosts {
    /// The nodes whose hosts are affected.
    pub nodes: NodeTarget,
}

/// A partial fault of the network of some hosts.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkFaultStep {
    /// The nodes whose hosts are affected.
    pub nodes: NodeTarget,
    pub kind: NetworkFault,
}

/// One direction between two sites.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cut {
    /// The site that sends.
    pub from: SiteTarget,
    /// The site that receives.
    pub to: SiteTarget,
}

/// Traffic shaping for one direction between two sites.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShapingStep {
    /// The site that sends.
    pub from: SiteTarget,
    /// The site that receives.
    pub to: SiteTarget,
    /// The one-way delay.
    #[serde(default = "no_pause")]
    pub delay: HumanDuration,
    /// Maximum additional random delay.
    #[serde(default = "no_pause")]
    pub jitter: HumanDuration,
    /// Bytes per second.
    #[serde(default)]
    pub rate: Option<u64>,
    /// Packet loss in percent. Lab only.
    #[serde(default)]
    pub loss_percent: LossPercent,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveDestination {
    /// The site; the best node there is chosen.
    pub to: SiteTarget,
    /// Expect the cluster to refuse the move because of a safety rule, or because no node there can
    /// serve.
    #[serde(default)]
    pub refused: bool,
}

/// A leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Leadership {
    /// The candidates. One that is not already the leader is chosen. If there is none, the step has
    /// no effect.
    pub to: NodeTarget,
}

/// Changes to the specification. Everything else stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SpecChange {
    /// Changes to `[policy]`.
    pub policy: PolicyChange,
    /// The interface of the floating IP.
    pub interface: Option<InterfaceName>,
    /// Remove the floating IP.
    pub withdraw: bool,
}

impl SpecChange {
    /// Whether no node can serve the floating IP after the change, because it is removed or no host
    /// has its interface.
    pub fn leaves_no_candidate(&self) -> bool {
        self.withdraw || self.interface.is_some()
    }

    /// The specification with these changes.
    pub fn applied_to(&self, spec: &ClusterSpec) -> ClusterSpec {
        let mut spec = ClusterSpec {
            policy: self.policy.applied_to(&spec.policy),
            ..spec.clone()
        };
        if self.withdraw {
            spec.floating_ips.with_spares_mut().clear();
            // A site that may own no address has none to announce.
            spec.sites
                .iter_mut()
                .for_each(|site| site.announce = AnnounceMode::Site);
        }

        for ip in spec.floating_ips.with_spares_mut() {
            ip.interface = self.interface.clone().or(ip.interface.take());
        }
        spec
    }
}

/// Changes to `[policy]`, with the same keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PolicyChange {
    /// Log every decision and act on none.
    pub observe_only: Option<bool>,
    /// Healthy upstreams that a move needs at the target's site.
    pub healthy_upstreams_min: Option<u32>,
    /// Automatic failovers in each window.
    pub failovers_max: Option<u32>,
    /// The breaker's window.
    pub failover_window: Option<HumanDuration>,
    /// How long a switchover waits for requests in flight.
    pub drain_timeout: Option<HumanDuration>,
}

impl PolicyChange {
    /// The policy with these changes.
    pub fn applied_to(&self, policy: &PolicySpec) -> PolicySpec {
        PolicySpec {
            observe_only: self.observe_only.unwrap_or(policy.observe_only),
            healthy_upstreams_min: self
                .healthy_upstreams_min
                .unwrap_or(policy.healthy_upstreams_min),
            failovers_max: self.failovers_max.unwrap_or(policy.failovers_max),
            failover_window: self.failover_window.unwrap_or(policy.failover_window),
            drain_timeout: self.drain_timeout.unwrap_or(policy.drain_timeout),
            ..policy.clone()
        }
    }
}

/// A repetition of steps.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RepeatStep {
    /// Number of iterations, 1 to 1,000.
    pub times: u32,
    /// Interval between the starts of iterations. If the steps take longer, the next iteration
    /// starts immediately.
    pub every: Limit,
    /// The steps of each iteration.
    pub steps: Vec<ScenarioStep>,
}

/// The offline recovery.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryStep {
    /// The candidates. The first one that may own the floating address is stopped, recovered and
    /// started.
    pub on: NodeTarget,
    /// Whether the operator attests that the lost nodes are powered off, which skips the wait.
    #[serde(default)]
    pub attest_power_off: bool,
}

/// A wait for a condition.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WaitStep {
    /// The condition.
    pub until: Condition,
    /// The timeout.
    pub within: Limit,
}

/// The conditions that a step can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// The floating address responds under a newer token than before the first step.
    OwnerChanged,
    /// The floating address responds from the other site.
    OwnerAtOtherSite,
    /// The floating address responds from the site that owned it before the first step.
    OwnerAtOwnerSite,
    /// The floating address responds.
    Answering,
    /// The floating address does not respond.
    Silent,
    /// No instance that was hit still has the verdict healthy.
    VictimsUnhealthy,
    /// No node that was hit is running. After a start, this means that each of them refused to
    /// continue.
    VictimsEnded,
    /// Every upstream has the verdict healthy, every node is reachable, and no move is in progress.
    Healthy,
    /// There is a leader.
    Led,
    /// Every participant has a WebSocket.
    ParticipantsBack,
    /// No move is under way.
    MovesEnded,
    /// The managed Redis may be used, and a replica follows the primary. Needs
    /// `topology.managed_redis`.
    RedisPaired,
    /// The managed Redis may be used, and its primary is at the other site.
    RedisAtOtherSite,
    /// The status is not green, and a notification has reported one of the raised alarms. Lab only.
    AlarmSent,
}

impl Condition {
    /// Whether the condition concerns the managed Redis.
    pub(super) const fn is_about_redis(self) -> bool {
        matches!(self, Self::RedisPaired | Self::RedisAtOtherSite)
    }

    /// Returns a human-readable description.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::OwnerChanged => "a new owner answers",
            Self::OwnerAtOtherSite => "the other site answers",
            Self::OwnerAtOwnerSite => "the owner's site answers",
            Self::Answering => "a node answers",
            Self::Silent => "nobody answers",
            Self::VictimsUnhealthy => "the affected instances are marked unhealthy",
            Self::VictimsEnded => "the affected nodes have exited",
            Self::Healthy => "the cluster is healthy",
            Self::Led => "there is a leader",
            Self::ParticipantsBack => "all participants are back",
            Self::MovesEnded => "no move is in progress",
            Self::RedisPaired => "a replica follows the primary Redis",
            Self::RedisAtOtherSite => "the primary Redis is at the other site",
            Self::AlarmSent => "the status shows an alarm that was sent",
        }
    }
}
