//! Ends a pause when it expires.

use crate::tenure::Subject;
use crate::view::View;
use twinsite_model::{BootTime, Command};

/// A pause ends by itself.
pub(crate) fn expiry(view: &View<'_>) -> Option<(Subject, Command)> {
    let pause = view.state.pause.as_ref()?;
    (view.wall() >= pause.until).then_some((Subject::Pause, Command::Resume { expired: true }))
}

/// When the pause ends, as far as this node's own clock can tell.
pub(crate) fn wake(view: &View<'_>) -> Option<BootTime> {
    let pause = view.state.pause.as_ref()?;
    Some(view.now + pause.until.since(view.wall()))
}
