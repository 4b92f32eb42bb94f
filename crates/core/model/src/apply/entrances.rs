//! Closes and opens second entrances.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::event::Event;
use crate::ids::FloatingIpName;
use crate::spec::ClusterSpec;
use crate::state::State;
use crate::state::closure::Closure;
use crate::state::outage::CAUSE_LENGTH_MAX;
use std::time::Duration;

/// A closure that begins within this time after the last one repeats it.
const REPEAT_WINDOW: Duration = Duration::from_mins(10);

impl State {
    /// Records that a second entrance must refuse its clients. They then use the first entrance.
    pub(super) fn close_entrance(
        &mut self,
        ip: &FloatingIpName,
        why: &str,
        is_manual: bool,
        keeps_connections: bool,
    ) -> HandlerResult {
        let spec = self.spec.as_ref().ok_or(Refusal::NoSpec)?;
        let entrance = spec
            .floating_ip(ip)
            .ok_or_else(|| Refusal::UnknownFloatingIp(ip.clone()))?;

        // A first entrance never closes. Nor does an IPv4 entrance whose first one is IPv6, because
        // many clients have only IPv4.
        if !spec.may_close(entrance) {
            return Err(Refusal::EntranceMustStayOpen(ip.clone()));
        }

        // A closed entrance stays as it is, with two exceptions. An operator's closure replaces an
        // automatic one, which would end automatically. An operator also ends kept connections.
        let replaces = |running: &Closure| {
            let ends_connections = running.keeps_connections && !keeps_connections;
            is_manual && (!running.is_manual || ends_connections)
        };
        if self.closure(ip).is_some_and(|running| !replaces(running)) {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        let now = self.wall;
        // Applying a specification creates an entry for each of its addresses.
        let entry = &mut self.floating_ips[ip];

        // The entry keeps its last closure after the end, whereas `State::closure` returns only a
        // running one.
        let is_recent = |last: &&Closure| {
            !last.is_manual && last.ended.is_some_and(|at| now.since(at) < REPEAT_WINDOW)
        };
        let repeats = entry
            .closure
            .as_ref()
            .filter(is_recent)
            .map_or(0, |last| last.repeats.saturating_add(1));

        let why: String = why.chars().take(CAUSE_LENGTH_MAX).collect();
        entry.closure = Some(Closure {
            since: now,
            ended: None,
            why: why.clone(),
            is_manual,
            keeps_connections,
            repeats,
        });

        Ok((
            Effect::Done,
            vec![Event::EntranceChanged {
                ip: ip.clone(),
                is_open: false,
                why,
            }],
        ))
    }

    pub(super) fn open_entrance(&mut self, ip: &FloatingIpName, why: &str) -> (Effect, Vec<Event>) {
        if self.closure(ip).is_none() {
            return (Effect::Unchanged, Vec::new());
        }

        let now = self.wall;
        if let Some(closure) = &mut self.floating_ips[ip].closure {
            closure.ended = Some(now);
        }

        let why = why.chars().take(CAUSE_LENGTH_MAX).collect();
        (
            Effect::Done,
            vec![Event::EntranceChanged {
                ip: ip.clone(),
                is_open: true,
                why,
            }],
        )
    }

    /// Drops the closures of addresses that must be open by a new specification.
    pub(super) fn reopen_required_entrances(&mut self, spec: &ClusterSpec) {
        for (name, _) in self
            .floating_ips
            .clone()
            .iter()
            .filter(|(_, entry)| entry.closure.is_some())
        {
            if !spec.floating_ip(name).is_some_and(|ip| spec.may_close(ip)) {
                self.floating_ips[name].closure = None;
            }
        }
    }
}
