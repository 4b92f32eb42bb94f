//! Commands about upstreams: verdicts, drains, resolved and announced addresses.
//!
//! The record of an announced address has the session token under which the address was derived.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::command::NewVerdict;
use crate::event::Event;
use crate::ids::{NodeId, Revision, Token, UpstreamName};
use crate::spec::DYNAMIC_ADDRESSES_MAX;
use crate::state::{AnnouncedRecord, Drain, EVIDENCE_MAX, State, Verdict, VerdictRecord};
use crate::time::WallTime;
use std::collections::BTreeSet;
use std::net::IpAddr;

impl State {
    pub(super) fn set_upstream_addresses(
        &mut self,
        revision: Revision,
        upstream: &UpstreamName,
        addresses: &BTreeSet<IpAddr>,
    ) -> HandlerResult {
        let written = self.spec_as_written().cloned().ok_or(Refusal::NoSpec)?;
        if !written
            .upstream(upstream)
            .is_some_and(|upstream| upstream.dynamic)
        {
            return Err(Refusal::UnknownUpstream(upstream.clone()));
        }

        let addresses: BTreeSet<_> = addresses
            .iter()
            .copied()
            .take(DYNAMIC_ADDRESSES_MAX)
            .collect();

        // The last addresses stay while a name has none. Their verdicts show whether they still
        // serve.
        if addresses.is_empty() || self.resolved.get(upstream) == Some(&addresses) {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        let event = Event::UpstreamResolved {
            upstream: upstream.clone(),
            addresses: addresses.iter().copied().collect(),
        };
        self.resolved.insert(upstream.clone(), addresses);
        self.install_spec(written);
        self.spec_settled = revision;
        Ok((Effect::Done, vec![event]))
    }

    /// Records the agreed health of upstreams, with an event for each change. New evidence alone is
    /// no change. The event has the *effective* verdicts, in which a healthy upstream with a drain
    /// is `Draining`.
    pub(super) fn set_verdicts(&mut self, now: WallTime, verdicts: &[NewVerdict]) -> HandlerResult {
        let upstream_names = self.upstream_names()?;
        let mut events = Vec::new();

        for new in verdicts {
            if !upstream_names.contains(&new.upstream) {
                continue; // removed by a specification that overtook the verdict
            }

            let from = self.verdict(&new.upstream);
            // `Draining` means healthy with a drain. Only the health is recorded here, because
            // drains have their own table.
            let health = if new.health == Verdict::Draining {
                Verdict::Healthy
            } else {
                new.health
            };
            let evidence: Vec<_> = new.evidence.iter().take(EVIDENCE_MAX).cloned().collect();
            let recorded_health = self
                .verdicts
                .get(&new.upstream)
                .map_or(Verdict::Unknown, |record| record.health);
            if recorded_health == health {
                continue;
            }

            let record = VerdictRecord {
                health,
                since: now,
                evidence: evidence.clone(),
            };
            self.verdicts.insert(new.upstream.clone(), record);
            if health == Verdict::Healthy {
                self.unstarted.remove(&new.upstream);
            }

            let to = self.verdict(&new.upstream);
            events.push(Event::VerdictChanged {
                upstream: new.upstream.clone(),
                from,
                to,
                evidence,
            });
        }

        Ok(if events.is_empty() {
            (Effect::Unchanged, events)
        } else {
            (Effect::Done, events)
        })
    }

    /// Whether the cluster has upstreams, of which none has ever been healthy.
    pub fn has_never_served(&self) -> bool {
        let upstreams = self.spec.as_ref().map_or(0, |spec| spec.upstreams.len());
        upstreams > 0 && self.unstarted.len() == upstreams
    }

    /// Records the upstreams of a new cluster, which the operator still has to start.
    pub(super) fn record_unstarted_upstreams(&mut self) {
        let upstreams = self.spec.iter().flat_map(|spec| &spec.upstreams);
        self.unstarted = upstreams.map(|upstream| upstream.name.clone()).collect();
    }

    /// Starts the drain of an upstream or changes its deadline; `None` ends the drain. A new
    /// deadline also replaces the drain's start time and requester. The deadline is the time by
    /// which the upstream should be empty. The record stays after that time.
    ///
    /// The event is `VerdictChanged`, because a drain turns `Healthy` into `Draining`. Its two
    /// verdicts are equal if the upstream is not healthy, or if only the deadline changes.
    pub(super) fn set_drain(
        &mut self,
        upstream: &UpstreamName,
        drain: Option<Drain>,
    ) -> HandlerResult {
        if !self.upstream_names()?.contains(upstream) {
            return Err(Refusal::UnknownUpstream(upstream.clone()));
        }

        let deadline = |drain: &Drain| drain.deadline;
        let running = self.drains.get(upstream);
        // The outer option tells whether there is a drain, and the inner one whether it has a
        // deadline.
        let is_unchanged = running.map(deadline) == drain.as_ref().map(deadline);
        if is_unchanged {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        let from = self.verdict(upstream);
        let evidence = match &drain {
            Some(drain) => vec![format!("drain wanted by {}", drain.by)],
            None => vec!["drain ended".to_owned()],
        };
        match drain {
            Some(drain) => self.drains.insert(upstream.clone(), drain),
            None => self.drains.remove(upstream),
        };

        let to = self.verdict(upstream);
        Ok((
            Effect::Done,
            vec![Event::VerdictChanged {
                upstream: upstream.clone(),
                from,
                to,
                evidence,
            }],
        ))
    }

    /// Records the media address that each meeting instance announces to its clients, as node `by`
    /// has seen it. Unchanged entries and removed upstreams are skipped. The last report wins, even
    /// with an older token. The API shows these records, and nodes watch them to detect that an
    /// instance's clients may have a stale address.
    pub(super) fn record_announced(
        &mut self,
        now: WallTime,
        by: NodeId,
        announced: &[(UpstreamName, IpAddr, Token)],
    ) -> (Effect, Vec<Event>) {
        let Ok(upstream_names) = self.upstream_names() else {
            return (Effect::Unchanged, Vec::new());
        };

        let mut events = Vec::new();
        for (upstream, address, token) in announced {
            let former = self.announced.get(upstream);
            let is_unchanged =
                former.is_some_and(|record| record.address == *address && record.token == *token);
            if is_unchanged || !upstream_names.contains(upstream) {
                continue;
            }

            // The start time stays while the address is the same, even if the token changes.
            let keeps_start = self.format.keeps_start_of_announcement();
            let since = match former {
                Some(former) if keeps_start && former.address == *address => former.since,
                _ => now,
            };
            let record = AnnouncedRecord {
                address: *address,
                token: *token,
                since,
                by,
            };

            self.announced.insert(upstream.clone(), record);
            events.push(Event::AnnouncedChanged {
                upstream: upstream.clone(),
                address: *address,
                token: *token,
            });
        }

        if events.is_empty() {
            (Effect::Unchanged, events)
        } else {
            (Effect::Done, events)
        }
    }
}
