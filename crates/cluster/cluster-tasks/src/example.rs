//! Specifications and states for this crate's tests.

use std::sync::Arc;
use std::time::Duration;
use twinsite_model::spec::{ProviderKind, from_toml};
use twinsite_model::state::FloatingIpState;
use twinsite_model::{
    ClusterSpec, FloatingIpName, Incarnation, NodeId, Operation, OperationId, OperationKind,
    Outcome, Owner, ProviderCallId, Reason, State, Step, StepRecord, StepResult, Token, WallTime,
};

/// Returns the example of `deploy/`. Nodes 1 and 2 are at `gra`, and 3 and 4 at `sbg`.
pub(crate) fn spec() -> ClusterSpec {
    from_toml(include_str!("../../../../deploy/example/cluster.toml")).unwrap()
}

pub(crate) fn ip() -> FloatingIpName {
    spec().floating_ips[0].name.clone()
}

pub(crate) fn owner(node: u64, epoch: u64) -> Owner {
    let node = NodeId(node);
    let token = Token::new(1, epoch);
    Owner {
        node,
        incarnation: Incarnation(1),
        token,
        since: WallTime::default(),
        revoked: false,
    }
}

/// Returns a move from node 1 to node 3 that has begun these steps.
pub(crate) fn moving(kind: OperationKind, steps: &[Step]) -> Operation {
    let record = |step: &Step| StepRecord {
        step: *step,
        started: WallTime::default(),
        finished: None,
        detail: String::new(),
    };

    Operation {
        id: OperationId(1),
        ip: ip(),
        kind,
        reason: Reason::Operator,
        evidence: Vec::new(),
        from: Some(owner(1, 4)),
        target: NodeId(3),
        target_incarnation: Incarnation(1),
        by: String::new(),
        detection: Duration::ZERO,
        is_attempt: false,
        overrides: Vec::new(),
        fence: None,
        token: None,
        steps: steps.iter().map(record).collect(),
        ended: None,
    }
}

/// Returns the state after a switchover of a routed address from node 1 to node 3, with provider
/// call 2.
pub(crate) fn moved_state(observed: StepResult) -> State {
    let mut spec = spec();
    let owner = owner(3, 5);
    let at = WallTime::default();
    spec.floating_ips[0].provider = ProviderKind::Ovh;
    spec.floating_ips[0].address = Some([203, 0, 113, 10].into());

    let mut operation = moving(OperationKind::Switchover, &[Step::Drain, Step::Observe]);
    operation
        .steps
        .iter_mut()
        .for_each(|step| step.finished = Some((at, observed)));
    operation.token = Some(owner.token);
    operation.ended = Some((at, Outcome::Unverified));

    let entry = FloatingIpState {
        owner: Some(owner),
        last_call: ProviderCallId(2),
        ..FloatingIpState::default()
    };
    State {
        spec: Some(Arc::new(spec)),
        floating_ips: [(ip(), entry)].into_iter().collect(),
        history: [Arc::new(operation)].into(),
        ..State::default()
    }
}
