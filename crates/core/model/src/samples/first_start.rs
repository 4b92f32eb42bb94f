//! Samples of a new cluster whose instances twinsite configures.

use super::{spec, state_with_move_results};
use crate::spec::MeetingServer;
use crate::{Command, Format, State};

pub(crate) fn state_with_unstarted_upstream() -> State {
    let mut state = state_with_move_results();
    state.format = Format(20);
    state.unstarted.insert("sbg-meet-1".parse().unwrap());
    state
}

pub(crate) fn command_with_meeting_server() -> (&'static str, Command) {
    let mut spec = spec();
    spec.media.server = Some(MeetingServer::Edumeet3);
    let spec = spec.into();
    (
        "apply-spec-with-meeting-server",
        Command::ApplySpec { spec },
    )
}
