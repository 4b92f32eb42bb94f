//! Test values for the request digests and object revisions of format 12.

use super::{spec, state_with_acme};
use crate::command::{Command, Proposal};
use crate::format::Format;
use crate::ids::Revision;
use crate::request::{CallDigest, Precondition, RequestId, StateObject};
use crate::state::State;
use crate::time::WallTime;
use std::sync::Arc;

fn request() -> RequestId {
    RequestId::new("4d1e").unwrap().with_digest(Some(CallDigest::of("admin anna", "Resume", b"")))
}

fn objects() -> [(StateObject, Revision); 2] {
    [
        (StateObject::FloatingIp(spec().floating_ips[0].name.clone()), Revision(31)),
        (StateObject::Upstream(spec().upstreams[0].name.clone()), Revision(32)),
    ]
}

pub(crate) fn conditional_proposal() -> Proposal {
    let objects = objects().into_iter().chain([(StateObject::Spec, Revision(1))]);
    Proposal {
        request: Some(request()),
        preconditions: objects.map(|(object, revision)| Precondition { object, revision }).collect(),
        ..Proposal::by_controller(WallTime(1_800_000_000_000), Command::Resume { expired: false })
    }
}

pub(crate) fn state_with_object_revisions() -> State {
    let mut state =
        State { format: Format::API, object_revisions: objects().into_iter().collect(), ..state_with_acme() };
    Arc::make_mut(&mut state.requests).push_back((request(), Revision(41)));
    state
}

pub(crate) fn state_of_format_13() -> State {
    State { format: Format::SCALE, ..state_with_object_revisions() }
}

/// A state whose time was corrected twice.
pub(crate) fn state_with_corrected_clock() -> State {
    State { format: Format::FOUNDING, clock_corrections: 2, ..state_of_format_13() }
}
