//! Ends a pause when it expires.

use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use twinsite_model::{BootTime, Command};

/// Returns the command that ends an expired pause.
pub(crate) fn expiry(view: &View<'_>) -> Option<(Subject, Command)> {
    let pause = view.state.pause.as_ref()?;
    (view.wall() >= pause.until).then_some((Subject::Pause, Command::Resume { expired: true }))
}

/// Returns the end of the pause on this node's clock.
pub(crate) fn wake(view: &View<'_>) -> Option<BootTime> {
    let pause = view.state.pause.as_ref()?;
    Some(view.now + pause.until.since(view.wall()))
}
