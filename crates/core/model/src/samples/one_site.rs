//! Samples of an application that runs at one site at a time.

use super::{spec, state_with_move_results};
use crate::state::application_site::ApplicationMove;
use crate::{ClusterSpec, Command, Format, State, WallTime};

pub(crate) fn spec_with_one_site() -> ClusterSpec {
    let mut spec = spec();
    spec.policy.one_site = true;
    spec
}

pub(crate) fn state_with_application_site() -> State {
    let mut state = state_with_move_results();
    state.format = Format(20);
    state.application_site = Some("sbg".parse().unwrap());
    state.application_moves.push_back(ApplicationMove {
        at: WallTime(3_000),
        to: "sbg".parse().unwrap(),
        why: "the upstreams at gra are drained".to_owned(),
    });
    state
}

pub(crate) fn commands_of_format_20() -> [(&'static str, Command); 2] {
    let apply = Command::ApplySpec {
        spec: spec_with_one_site().into(),
    };
    let move_application = Command::MoveApplication {
        to: "sbg".parse().unwrap(),
        why: "the upstreams at gra are drained".to_owned(),
    };
    [
        ("apply-spec-with-one-site", apply),
        ("move-application", move_application),
    ]
}
