//! A model of the session data in Redis and of the scripts in `sessions/src/redis/scripts.rs`.
//! `sessions/tests/stores/script_model.rs` checks it against a real server.

use std::collections::BTreeMap;
use twinsite_model::{RoomKey, SessionToken, UpstreamName};
use twinsite_rooms::{PinUpdate, RoomPin};

/// A script call. Times are in milliseconds.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    /// The node's session token.
    pub(crate) token: SessionToken,
    /// The deadline on the server's clock; 0 means none.
    pub(crate) not_after: u64,
    pub(crate) what: ScriptCommand,
}

/// The four scripts, with their arguments.
#[derive(Debug, Clone)]
pub(crate) enum ScriptCommand {
    Place {
        room: RoomKey,
        proposal: UpstreamName,
        replace: Option<UpstreamName>,
        ttl: u64,
        peers_asked: bool,
        /// How long an emptied store counts as young.
        settle: u64,
    },
    Keep {
        pins: Vec<PinUpdate>,
        ttl: u64,
    },
    Beat {
        key: String,
        ttl: u64,
    },
    Replace {
        key: String,
        entries: Vec<(String, String)>,
        ttl: u64,
    },
}

/// A script's result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    Late,
    Stale {
        seen: SessionToken,
        known: Option<RoomPin>,
    },
    StaleBeat {
        seen: SessionToken,
        now: u64,
    },
    New(RoomPin),
    Kept(RoomPin),
    Ask,
    Confirmed {
        blank: bool,
        pins: Vec<RoomPin>,
    },
    Beaten {
        blank: bool,
        now: u64,
    },
    Replaced,
}

/// The script rules that seeded bugs disable.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DisabledScriptRules {
    /// A node's session token is not compared with the newest.
    pub(crate) token_check: bool,
    /// The first token stays, however much newer the later ones are.
    pub(crate) maximum: bool,
    /// An emptied store places a room for a node that has not asked its peers.
    pub(crate) peers_first: bool,
}

/// A value with an expiry time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExpiringValue<T> {
    pub(crate) value: T,
    /// The last millisecond in which the value exists.
    pub(crate) until: u64,
}

/// Everything that one server holds.
#[derive(Debug, Clone, Default)]
pub(crate) struct Data {
    /// The newest token, and when the first one was written.
    pub(crate) token: Option<(SessionToken, u64)>,
    pub(crate) pins: BTreeMap<RoomKey, ExpiringValue<RoomPin>>,
    /// The presence keys of the nodes, with their tokens.
    pub(crate) presence: BTreeMap<String, ExpiringValue<SessionToken>>,
    pub(crate) hashes: BTreeMap<String, ExpiringValue<BTreeMap<String, String>>>,
    pub(crate) omitted: DisabledScriptRules,
}

impl Data {
    /// Runs a script atomically, at a time on the server's clock.
    pub(crate) fn apply(&mut self, call: &Call, now: u64) -> Answer {
        if call.not_after > 0 && now > call.not_after {
            return Answer::Late;
        }

        self.forget(now);
        let seen = self.token.map(|(token, _)| token);
        let stale = seen.filter(|seen| call.token < *seen && !self.omitted.token_check);

        match &call.what {
            ScriptCommand::Place { room, .. } => {
                if let Some(seen) = stale {
                    return Answer::Stale {
                        seen,
                        known: self.pins.get(room).map(|kept| kept.value.clone()),
                    };
                }
                self.place(call, now)
            }
            ScriptCommand::Keep { pins, ttl } => {
                if let Some(seen) = stale {
                    return Answer::Stale { seen, known: None };
                }

                self.accept(call.token, now);
                let pins = pins
                    .iter()
                    .map(|update| self.keep(update, *ttl, now))
                    .collect();
                Answer::Confirmed {
                    blank: seen.is_none(),
                    pins,
                }
            }
            ScriptCommand::Beat { key, ttl } => {
                if let Some(seen) = stale {
                    return Answer::StaleBeat { seen, now };
                }

                self.accept(call.token, now);
                self.presence.insert(
                    key.clone(),
                    ExpiringValue {
                        value: call.token,
                        until: now + ttl,
                    },
                );
                Answer::Beaten {
                    blank: seen.is_none(),
                    now,
                }
            }
            ScriptCommand::Replace { key, entries, ttl } => {
                if let Some(seen) = stale {
                    return Answer::Stale { seen, known: None };
                }

                self.accept(call.token, now);
                let mut value: BTreeMap<_, _> = [("token".to_owned(), sortable(call.token))].into();
                value.extend(entries.iter().cloned());
                self.hashes.insert(
                    key.clone(),
                    ExpiringValue {
                        value,
                        until: now + ttl,
                    },
                );
                Answer::Replaced
            }
        }
    }

    /// Removes expired keys.
    pub(crate) fn forget(&mut self, now: u64) {
        self.pins.retain(|_, kept| now <= kept.until);
        self.presence.retain(|_, kept| now <= kept.until);
        self.hashes.retain(|_, kept| now <= kept.until);
    }

    fn accept(&mut self, token: SessionToken, now: u64) {
        match &mut self.token {
            None => self.token = Some((token, now)),
            Some((newest, _)) if token > *newest && !self.omitted.maximum => *newest = token,
            Some(_) => {}
        }
    }

    fn place(&mut self, call: &Call, now: u64) -> Answer {
        let ScriptCommand::Place {
            room,
            proposal,
            replace,
            ttl,
            peers_asked,
            settle,
        } = &call.what
        else {
            return Answer::Ask;
        };

        let known = self.pins.get_mut(room);
        let version = known.as_ref().map_or(0, |known| known.value.version);
        if let Some(known) = known
            && Some(&known.value.upstream) != replace.as_ref()
        {
            known.until = known.until.max(now + ttl);
            let pin = known.value.clone();
            self.accept(call.token, now);
            return Answer::Kept(pin);
        }

        let young = self.token.is_none_or(|(_, born)| now < born + settle);
        if !self.pins.contains_key(room) && young && !peers_asked && !self.omitted.peers_first {
            return Answer::Ask;
        }

        self.accept(call.token, now);
        let pin = RoomPin {
            upstream: proposal.clone(),
            version: now.max(version + 1),
            token: call.token,
        };
        self.write(*room, pin.clone(), *ttl, now);
        Answer::New(pin)
    }

    fn keep(&mut self, PinUpdate { room, pin }: &PinUpdate, ttl: u64, now: u64) -> RoomPin {
        match self.pins.get_mut(room) {
            Some(known) if pin.version <= known.value.version => {
                if known.value.upstream == pin.upstream {
                    known.until = known.until.max(now + ttl);
                } else if known.value.version == pin.version {
                    // On a tie between different upstreams, the store's pin wins with a new
                    // version.
                    known.value.version += 1;
                    known.until = known.until.max(now + ttl);
                }
                known.value.clone()
            }
            _ => {
                self.write(*room, pin.clone(), ttl, now);
                pin.clone()
            }
        }
    }

    fn write(&mut self, room: RoomKey, pin: RoomPin, ttl: u64, now: u64) {
        let left = self.pins.get(&room).map_or(0, |known| known.until);
        self.pins.insert(
            room,
            ExpiringValue {
                value: pin,
                until: left.max(now + ttl),
            },
        );
    }
}

/// Formats a token so that text order equals token order.
pub(crate) fn sortable(token: SessionToken) -> String {
    format!("{:020}.{:020}", token.generation.0, token.epoch.0)
}
