//! Commands about upstreams: verdicts, drains, resolved and announced addresses.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::command::NewVerdict;
use crate::event::Event;
use crate::format::Format;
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

    pub(super) fn set_verdicts(&mut self, now: WallTime, verdicts: &[NewVerdict]) -> HandlerResult {
        let named = self.upstream_names()?;
        let mut events = Vec::new();

        for new in verdicts {
            if !named.contains(&new.upstream) {
                continue; // removed by a specification that overtook the verdict
            }

            let from = self.verdict(&new.upstream);
            // A record holds only the health, because drains have their own table.
            let health = if new.health == Verdict::Draining {
                Verdict::Healthy
            } else {
                new.health
            };
            let evidence: Vec<_> = new.evidence.iter().take(EVIDENCE_MAX).cloned().collect();
            let known = self
                .verdicts
                .get(&new.upstream)
                .map_or(Verdict::Unknown, |record| record.health);
            if known == health {
                continue;
            }

            let record = VerdictRecord {
                health,
                since: now,
                evidence: evidence.clone(),
            };
            self.verdicts.insert(new.upstream.clone(), record);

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

    pub(super) fn set_drain(
        &mut self,
        upstream: &UpstreamName,
        drain: Option<Drain>,
    ) -> HandlerResult {
        if !self.upstream_names()?.contains(upstream) {
            return Err(Refusal::UnknownUpstream(upstream.clone()));
        }

        let deadline = |drain: &Drain| drain.deadline;
        let known = self.drains.get(upstream);
        if known.is_some() == drain.is_some() && known.map(deadline) == drain.as_ref().map(deadline)
        {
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

    pub(super) fn record_announced(
        &mut self,
        now: WallTime,
        by: NodeId,
        announced: &[(UpstreamName, IpAddr, Token)],
    ) -> (Effect, Vec<Event>) {
        let Ok(named) = self.upstream_names() else {
            return (Effect::Unchanged, Vec::new());
        };

        let mut events = Vec::new();
        for (upstream, address, token) in announced {
            let known = self.announced.get(upstream);
            let same =
                known.is_some_and(|record| record.address == *address && record.token == *token);
            if same || !named.contains(upstream) {
                continue;
            }

            // Keeps the start time while the address stays the same, even if the token changes.
            let keeps_start = self.format >= Format::TWO_SITES;
            let since = match known {
                Some(known) if keeps_start && known.address == *address => known.since,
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
