#![doc = include_str!("../OVERVIEW.md")]

mod controller;
mod decide;
mod duties;
mod evidence;
mod feedback;
mod held_requests;
pub mod in_memory;
mod input;
pub mod lease;
mod moves;
mod operator;
mod proposals;
mod quorum_guard;
mod redis;
pub mod report;

pub use controller::Controller;
pub use duties::leadership::election_order;
pub use evidence::contact::{Contact, Contacts};
pub use evidence::grade::Grade;
pub use evidence::links::LinkFault;
pub use evidence::proofs::{Finding, Gap, Part, Proof};
pub use evidence::verdicts::ProbeEvidence;
pub use evidence::voters::{VoterCount, VoterFault};
pub use feedback::certificates::RENEWAL_DUE;
pub use feedback::explanation::{
    CandidateExplanation, Explanation, Forecast, MoveExplanation, NoMoveReason, OwnerExplanation,
};
pub use feedback::headline::{Headline, Severity, Summary};
pub use feedback::notice::{Alarm, Decision, Drift, Notice, Obstacle};
pub use feedback::plan::{MovePlanStep, Plan, keeps_connections};
pub use feedback::prediction::Prediction;
pub use feedback::problems::{Cause, ProbeFailure, Problem, Repair};
pub use feedback::wording;
pub use input::{
    CallId, ControllerEffect, Input, ProposalFailure, ProposalId, QuorumRoundError, RoundId,
};
pub use lease::messages::{Release, ReleaseSource, Renewal, RenewalAnswer, RenewalRefusal};
pub use lease::{LeaseClient, LeaseClientAction, LeaseClientInput, LeaseStopReason};
pub use moves::rule_result::RuleResult;
pub use moves::wait_reason::WaitReason;
pub use operator::{OperatorAction, OperatorAnswer, OperatorRefusal, OperatorRequest};
pub use report::CertificateView;
pub use report::{
    AnnouncedView, EndpointView, FaultKind, FloatingIpView, HealthDigest, LoadView, MediaView,
    NodeFaults, NodeReport, ObserverView, OutsideView, PathFault, PathQuality, PathView,
    ProviderDigest, ProviderView, QuorumGap, RedisRole, RedisServerView, RedisView, RoutingView,
    StoreView, UpstreamView, VoteChanges,
};
