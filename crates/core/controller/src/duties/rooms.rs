//! Confirms rooms in use and expires the others, for the embedded session store.
//!
//! To confirm or *touch* a room restarts the lifetime of its pin.

use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use std::time::Duration;
use twinsite_model::spec::SessionStoreKind;
use twinsite_model::{Command, RoomKey, WallTime};

/// Maximum number of rooms confirmed by one command.
pub(crate) const TOUCH_MAX: usize = 512;

/// Returns the maintenance interval for the rooms of the embedded store.
pub(crate) fn interval(view: &View<'_>) -> Option<Duration> {
    let sessions = &view.spec.sessions;
    (sessions.store == SessionStoreKind::Embedded).then(|| {
        (sessions.room_ttl.0 / 8).clamp(Duration::from_millis(500), Duration::from_mins(1))
    })
}

/// Confirms rooms in use, and expires those that have been unused for the configured time.
pub(crate) fn commands(view: &View<'_>) -> Vec<(Subject, Command)> {
    let ttl = view.spec.sessions.room_ttl.0;

    // Rooms are placed and confirmed at the state's time, which only the leader's commands advance.
    // In an idle cluster a new pin would thus look old, so an empty command brings that time up to
    // date.
    let late = view.wall().since(view.state.wall) >= ttl / 8;
    let tick = late.then_some(Command::noop());

    // Touches come first in the log, so that the expiry spares the rooms in use. If a touch arrives
    // too late, its room is pinned again at its current instance.
    tick.into_iter()
        .chain(touches(view, ttl))
        .chain(expiry(view, ttl))
        .map(|command| (Subject::Rooms, command))
        .collect()
}

/// Returns the commands that confirm the rooms in use, those closest to expiry first. A pin in the
/// first quarter of its lifetime `ttl` is far from expiry, and needs no command yet.
fn touches(view: &View<'_>, ttl: Duration) -> Vec<Command> {
    let pins = &view.state.sessions.pins;
    let confirm_before = rooms_before(view.wall(), ttl / 4).unwrap_or(WallTime(0));
    let in_use = view.leader_term.rooms_in_use.iter();
    let mut stale: Vec<(WallTime, RoomKey)> = in_use
        .filter_map(|room| Some((pins.get(room)?.touched, *room)))
        .filter(|(touched, _)| *touched < confirm_before)
        .collect();
    stale.sort_unstable();
    let stale: Vec<_> = stale.into_iter().map(|(_, room)| room).collect();

    // The store rejects a write whose token is from before the last change of an owner.
    let token = view.state.session_token();
    stale
        .chunks(TOUCH_MAX)
        .map(|rooms| Command::TouchRooms {
            rooms: rooms.to_vec(),
            token,
        })
        .collect()
}

/// Returns the command that expires old pins, if the pin of any unused room has outlived `ttl`.
fn expiry(view: &View<'_>, ttl: Duration) -> Option<Command> {
    let before = rooms_before(view.wall(), ttl)?;
    let in_use = &view.leader_term.rooms_in_use;
    let pins = &view.state.sessions.pins;
    let is_due = pins
        .iter()
        .any(|(room, pin)| pin.touched < before && !in_use.contains(room));
    is_due.then_some(Command::ExpireRooms { before })
}

/// Returns the cut-off time: rooms last touched before it expire.
fn rooms_before(wall: WallTime, ttl: Duration) -> Option<WallTime> {
    wall.0
        .checked_sub(u64::try_from(ttl.as_millis()).ok()?)
        .map(WallTime)
}
