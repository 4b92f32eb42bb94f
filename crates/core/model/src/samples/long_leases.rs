//! Samples of long leases.

use super::state_with_move_results;
use crate::{
    Command, Format, LONG_LEASE, LongLease, LongLeaseChange, LongLeaseEnding, NodeId, Revision,
    State, Token,
};

pub(crate) fn state() -> State {
    let lease = LongLease {
        id: Revision(30),
        holders: [NodeId(1)].into(),
        token: Some(Token::new(1, 2)),
        keepers: [NodeId(1), NodeId(2)].into(),
        ending: Some(LongLeaseEnding {
            since: Revision(35),
            left: LONG_LEASE,
        }),
    };

    let mut state = state_with_move_results();
    state.format = Format(20);
    state.long_leases.insert("public".parse().unwrap(), lease);
    state
}

pub(super) fn commands() -> [(&'static str, Command); 5] {
    let command = |change| Command::ChangeLongLease {
        ip: "public".parse().unwrap(),
        change,
    };
    let nodes = || [NodeId(1), NodeId(2)].into();
    let (id, left) = (Revision(30), LONG_LEASE);

    let grant = LongLeaseChange::Grant {
        token: Token::new(1, 2),
        keepers: nodes(),
    };
    let assume = LongLeaseChange::Assume {
        holders: nodes(),
        left,
    };
    [
        ("grant-long-lease", command(grant)),
        (
            "count-down-long-lease",
            command(LongLeaseChange::CountDown { id, left }),
        ),
        ("forget-long-lease", command(LongLeaseChange::Forget { id })),
        ("assume-long-lease", command(assume)),
        (
            "attest-power-off",
            Command::AttestPowerOff { nodes: nodes() },
        ),
    ]
}
