//! The leader's decision logic, and the owner's side of the lease protocol.
//!
//! The crate is pure: it takes the state, observations and the time, and returns commands and effects. It
//! uses no I/O, clock, async, randomness or unordered map. See `OVERVIEW.md`.

mod alarms;
mod breaker;
mod certificates;
mod clock;
mod controller;
mod crash_loop;
mod decide;
mod difference;
mod drills;
mod explain;
mod explanation;
mod format;
mod grade;
mod headline;
pub mod in_memory;
mod index;
mod input;
mod journal;
mod leader_term;
mod leadership;
pub mod lease;
mod lease_manager;
mod lease_messages;
mod manual_moves;
mod next;
mod notice;
mod operator;
mod pause;
mod placement;
mod plan;
mod prediction;
mod proposals;
mod provider_calls;
mod records;
mod redis;
pub mod report;
mod rooms;
mod rule_result;
mod rules;
mod site_health;
mod verdicts;
mod view;
mod withdrawal;

pub use certificates::RENEWAL_DUE;
pub use controller::Controller;
pub use explanation::{
    CandidateExplanation, Explanation, Forecast, MoveExplanation, NoMoveReason, OwnerExplanation,
};
pub use grade::Grade;
pub use headline::{Headline, Severity, Summary};
pub use input::{CallId, ControllerEffect, Input, ProposalFailure, ProposalId, QuorumRoundError, RoundId};
pub use leadership::election_order;
pub use lease::{LeaseClient, LeaseClientAction, LeaseClientInput, LeaseStopReason};
pub use lease_messages::{Release, ReleaseSource, Renewal, RenewalAnswer, RenewalRefusal};
pub use notice::{Alarm, Decision, Drift, Notice, Obstacle};
pub use operator::{OperatorAction, OperatorAnswer, OperatorRefusal, OperatorRequest};
pub use plan::{MovePlanStep, Plan};
pub use prediction::Prediction;
pub use report::CertificateView;
pub use report::{
    AnnouncedView, EndpointView, FaultKind, FloatingIpView, HealthDigest, LoadView, MediaView, NodeFaults,
    NodeReport, ObserverView, OutsideView, PathFault, PathQuality, PathView, ProviderDigest, ProviderView,
    RedisRole, RedisServerView, RedisView, RoutingView, StoreView, UpstreamView, VoteChanges,
};
pub use rule_result::RuleResult;
pub use verdicts::ProbeEvidence;
