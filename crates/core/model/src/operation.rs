//! The journal of a floating IP's move (see `docs/explanation/how-it-works.md`). The replicated
//! state records each step's start and result, so that a new leader resumes where the old one
//! stopped.

use crate::ids::{FloatingIpName, Incarnation, NodeId, OperationId, Token};
use crate::state::owner::Owner;
use crate::time::WallTime;
use std::fmt;
use std::time::Duration;
use strum::IntoStaticStr;

/// The kind of a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OperationKind {
    /// The address has no owner: it is new, or has been unowned for a time.
    Placement,
    /// Unplanned, with a quorum; automatic or manual.
    Failover,
    /// Planned, with both nodes running.
    Switchover,
    /// Back to the preferred site, by policy.
    Failback,
    /// After a forced recovery.
    Forced,
}

impl OperationKind {
    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Placement => "placement",
            Self::Failover => "failover",
            Self::Switchover => "switchover",
            Self::Failback => "failback",
            Self::Forced => "forced-failover",
        }
    }

    /// Returns the name for people. A graceful stop takes the steps of a failover, but nothing has
    /// failed.
    pub const fn title(self, reason: Reason) -> &'static str {
        match (self, reason) {
            (Self::Failover, Reason::OwnerStopped) => "handover",
            (_, Reason::Rehearsal) => "rehearsal",
            _ => self.as_str(),
        }
    }

    /// Whether the old owner drains before it releases the address.
    pub const fn drains(self) -> bool {
        matches!(self, Self::Switchover | Self::Failback)
    }
}

/// The reason why the controller or an operator started a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Reason {
    /// There was no owner.
    NoOwner,
    /// The owner's guardian reported the end of its process.
    OwnerReleased,
    /// The owner has not renewed for the length of a lease.
    OwnerSilent,
    /// The owner's node restarted with a new incarnation.
    OwnerRestarted,
    /// No upstream of the owner's site is healthy, and the other site is better.
    SiteUnhealthy,
    /// The owner's node or site is no longer in the specification, or may no longer own.
    OwnerIneligible,
    /// An operator requested the move.
    Operator,
    /// The preferred site has been healthy for the configured time.
    Preference,
    /// The first placement after a forced recovery.
    Recovery,
    /// The owner shut down gracefully and released the address.
    OwnerStopped,
    /// The specification changes the address, or does not name it any more.
    Reconfigured,
    /// Observers of other sites do not reach the address at its owner.
    Unreachable,
    /// An operator requested the move, and that it keeps no connection.
    OperatorClose,
    /// A spare address tests the way to a candidate.
    Rehearsal,
}

impl Reason {
    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }

    /// Whether an operator requested the move.
    pub const fn is_manual(self) -> bool {
        matches!(self, Self::Operator | Self::OperatorClose)
    }

    /// Whether the owner is alive, holds the address and is reachable. Such a move is
    /// precautionary, so an open breaker blocks it.
    pub const fn leaves_living_owner(self) -> bool {
        matches!(self, Self::SiteUnhealthy | Self::Preference)
    }
}

/// The steps of a move, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Step {
    /// The controller evaluates the evidence, chooses the target and checks the rules.
    Decide,
    /// Planned moves only: the old owner finishes its work in progress.
    Drain,
    /// The old owner can no longer act: it released the address, or all its leases have expired.
    Fence,
    /// The target has the new token.
    Move,
    /// The target is seen to hold the address.
    Observe,
    /// The meeting instances announce the right address.
    Announce,
    /// An external probe confirms that the address answers with the new token.
    Verify,
}

impl Step {
    /// All steps in order.
    pub const ALL: [Self; 7] = [
        Self::Decide,
        Self::Drain,
        Self::Fence,
        Self::Move,
        Self::Observe,
        Self::Announce,
        Self::Verify,
    ];

    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// How a step ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum StepResult {
    /// The step succeeded.
    Done,
    /// The step was not needed.
    Skipped,
    /// The step timed out. The operation records that, and continues where that is safe.
    TimedOut,
}

impl StepResult {
    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Skipped => "skipped",
            Self::TimedOut => "timed-out",
        }
    }
}

/// How the old owner was kept from acting. A fence is complete for exactly one token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Fence {
    /// There was no owner to fence.
    NoOwner,
    /// The owner reported the release, or its guardian did after the process ended. A released
    /// token is never granted again.
    Released,
    /// `W` has passed since the last grant, or since the leader's election.
    LeaseEnded,
    /// A person attested that the machine is off (forced failover only).
    Attested,
}

impl Fence {
    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

/// A rule that guards moves. A person may override one by naming it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum SafetyRule {
    /// The target's site has enough healthy upstreams.
    TargetHealthy,
    /// The target reaches the session store.
    TargetReachesStore,
    /// The target reports to the leader, is ready, and may own the address.
    TargetReady,
    /// Automatic moves are not paused.
    NotPaused,
    BreakerClosed,
    /// For a provider-routed address: some node has credentials that can route it to the target.
    ProviderReady,
}

impl SafetyRule {
    pub const ALL: [Self; 6] = [
        Self::TargetHealthy,
        Self::TargetReachesStore,
        Self::TargetReady,
        Self::NotPaused,
        Self::BreakerClosed,
        Self::ProviderReady,
    ];

    /// Returns the name used in output, logs and `--override`.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rule| rule.as_str() == name)
    }
}

/// How an operation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// The address is at the target, as verified from outside.
    Verified,
    /// The address is at the target, but was not verified from outside.
    Unverified,
    /// Aborted before the target had the token.
    Aborted,
}

impl Outcome {
    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Verified => "verified",
            Self::Unverified => "unverified",
            Self::Aborted => "aborted",
        }
    }
}

/// One entry of the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepRecord {
    pub step: Step,
    /// Start time, on the leader's wall clock.
    pub started: WallTime,
    /// End time and result.
    pub finished: Option<(WallTime, StepResult)>,
    /// One line of detail.
    pub detail: String,
}

/// A move of a floating IP, from decision to verification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Its id: the revision at which it began.
    pub id: OperationId,
    pub ip: FloatingIpName,
    /// The kind of move.
    pub kind: OperationKind,
    /// The reason for the move.
    pub reason: Reason,
    /// The observations behind the decision, one line each.
    pub evidence: Vec<String>,
    /// The previous owner.
    pub from: Option<Owner>,
    /// The node that will own the address.
    pub target: NodeId,
    pub target_incarnation: Incarnation,
    /// The requester: `controller`, or a person's certificate name.
    pub by: String,
    /// Safety rules that were overridden by name.
    pub overrides: Vec<SafetyRule>,
    /// Time from the start of the outage to the decision. Zero if the owner served until then, or
    /// reported its own end.
    pub detection: Duration,
    /// Whether only probes from outside showed the fault, so that the move may not help.
    pub is_attempt: bool,
    /// How the old owner was fenced, once it was.
    pub fence: Option<Fence>,
    /// The target's token, once it has one.
    pub token: Option<Token>,
    /// The steps so far, in order.
    pub steps: Vec<StepRecord>,
    pub ended: Option<(WallTime, Outcome)>,
}

impl Operation {
    pub fn step(&self, step: Step) -> Option<&StepRecord> {
        self.steps.iter().find(|record| record.step == step)
    }

    /// Returns the end and the result of a step. The last step ends with the move, and has no
    /// record of that.
    pub fn end_of(&self, record: &StepRecord) -> Option<(WallTime, StepResult)> {
        let result = |outcome| match outcome {
            Outcome::Verified => StepResult::Done,
            Outcome::Unverified => StepResult::TimedOut,
            Outcome::Aborted => StepResult::Skipped,
        };
        record
            .finished
            .or(self.ended.map(|(at, outcome)| (at, result(outcome))))
    }

    /// Whether an operator or a policy chose the time of the move. That includes a graceful stop of
    /// the owner.
    pub fn is_planned(&self) -> bool {
        self.kind.drains() || self.reason == Reason::OwnerStopped
    }

    /// Returns the detection, and the time from the fence until the target held the address. It
    /// stands for the outage of a move that is older than the record of outages.
    pub(crate) fn gap(&self) -> Option<Duration> {
        let (arrived, _) = self.end_of(self.step(Step::Observe)?)?;
        self.from
            .as_ref()
            .and(self.step(Step::Fence))
            .map(|fence| self.detection + arrived.since(fence.started))
    }

    /// The step under way: the first that has begun and not ended.
    pub fn current(&self) -> Option<Step> {
        self.steps
            .iter()
            .find(|record| record.finished.is_none())
            .map(|record| record.step)
    }
}
