//! The *embedded* session store, which keeps the placement of rooms in the replicated state. The
//! alternative store is Redis, whose scripts follow the same rules.
//!
//! A node that places or confirms rooms presents the session token that it knows. The token grows
//! when a floating IP moves, so a node that has missed a move is rejected.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::disabled_rules::DisabledRule;
use crate::event::Event;
use crate::ids::{Revision, RoomKey, SessionToken, UpstreamName};
use crate::state::shared_map::retain;
use crate::state::{EMBEDDED_PINS_MAX, Pin, State};
use crate::time::WallTime;

impl State {
    /// Rejects a token that is older than the newest one seen.
    fn admit_session_token(&self, given: SessionToken) -> Result<(), Refusal> {
        let seen = self.session_token();
        let is_stale = given < seen;
        let is_stale = DisabledRule::ForgetTokenCheck.hook(is_stale, false);
        if is_stale {
            Err(Refusal::StaleToken { given, seen })
        } else {
            Ok(())
        }
    }

    /// Records the session token after an accepted write. It uses the state's own token, because a
    /// wrong, higher token from one node would lock out all others.
    fn keep_session_token(&mut self) {
        self.sessions.token = self.session_token();
    }

    /// Places a room on an upstream, so that all its participants meet there. Returns the placement
    /// in force, which may be another node's. Only a written pin yields an event, by which
    /// `State::apply` tells that the state has changed.
    pub(super) fn pin_room(
        &mut self,
        revision: Revision,
        room: RoomKey,
        upstream: &UpstreamName,
        replace: Option<&UpstreamName>,
        token: SessionToken,
    ) -> HandlerResult {
        if !self.upstream_names()?.contains(upstream) {
            return Err(Refusal::UnknownUpstream(upstream.clone()));
        }
        self.admit_session_token(token)?;

        // An existing pin stays, so that nodes that place a room concurrently agree on one
        // upstream. A node overwrites it only by naming its upstream in `replace`, after that
        // upstream has failed.
        if let Some(existing) = self.sessions.pins.get(&room)
            && Some(&existing.upstream) != replace
        {
            return Ok((Effect::Placed(existing.clone()), Vec::new()));
        }
        if !self.sessions.pins.contains_key(&room) && self.sessions.pins.len() >= EMBEDDED_PINS_MAX
        {
            return Err(Refusal::SessionsFull);
        }

        self.keep_session_token();

        let placed = self.format.stores_pin_revisions().then_some(revision);
        let pin = Pin {
            upstream: upstream.clone(),
            token,
            touched: self.wall,
            placed,
        };
        self.sessions.pins.insert(room, pin.clone());

        Ok((
            Effect::Placed(pin),
            vec![Event::RoomPinned {
                room,
                upstream: upstream.clone(),
                token,
            }],
        ))
    }

    /// Confirms that rooms are still in use, so that `expire_rooms` keeps their pins.
    pub(super) fn touch_rooms(&mut self, rooms: &[RoomKey], token: SessionToken) -> HandlerResult {
        self.admit_session_token(token)?;
        let now = self.wall;
        let mut touched = false;
        for room in rooms {
            if let Some(pin) = self.sessions.pins.get_mut(room) {
                touched |= pin.touched != now;
                pin.touched = now;
            }
        }

        if !touched {
            return Ok((Effect::Unchanged, Vec::new()));
        }
        self.keep_session_token();
        Ok((Effect::Done, Vec::new()))
    }

    pub(super) fn expire_rooms(&mut self, before: WallTime) -> (Effect, Vec<Event>) {
        let count = self.sessions.pins.len();
        retain(&mut self.sessions.pins, |_, pin| pin.touched >= before);
        let gone = (count - self.sessions.pins.len()) as u32;
        if gone == 0 {
            (Effect::Unchanged, Vec::new())
        } else {
            (Effect::Done, vec![Event::RoomsExpired { count: gone }])
        }
    }
}
