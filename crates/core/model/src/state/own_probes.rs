//! The state by which one node routes its clients: the agreed one, corrected by its own probes.
//!
//! The verdicts follow the probes of the node that gets the clients, but only after a delay, and
//! only with a quorum. Meanwhile that node prefers an upstream that it reaches.

use super::{Drain, State, Verdict, VerdictRecord};
use crate::disabled_rules::DisabledRule;
use crate::ids::{SiteName, UpstreamName};
use std::collections::BTreeMap;

/// The points in which a node's probes contradict the agreed verdicts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnProbes {
    /// Whether each such upstream passes the probes.
    dissent: BTreeMap<UpstreamName, bool>,
    /// Whether the node serves under a long lease without a quorum. No verdict can follow then,
    /// and no other node places rooms.
    pub decides_alone: bool,
}

impl OwnProbes {
    /// Compares the result for an upstream with its verdict. Call it when either has changed.
    pub fn compare(&mut self, state: &State, upstream: &UpstreamName, passes: Option<bool>) {
        let agreed = state.verdicts.get(upstream).map(|record| record.health);
        match (agreed, passes) {
            (Some(Verdict::Healthy), Some(passes @ false))
            | (Some(Verdict::Unhealthy), Some(passes @ true)) => {
                self.dissent.insert(upstream.clone(), passes);
            }
            _ => {
                self.dissent.remove(upstream);
            }
        }
    }

    /// Returns the state by which the node routes.
    pub fn apply_to(&self, agreed: &State) -> State {
        let mut state = agreed.clone();
        if DisabledRule::VerdictsOverruleOwner.is_seeded() {
            return state;
        }

        for (upstream, passes) in &self.dissent {
            let verdict = |health| VerdictRecord {
                health,
                since: agreed.wall,
                evidence: Vec::new(),
            };
            let health = match (agreed.verdict(upstream), passes) {
                (_, true) if self.decides_alone => Verdict::Healthy,
                (_, false) if self.decides_alone => Verdict::Unhealthy,
                // It gets clients only if no healthy upstream passes.
                (Verdict::Unhealthy, true) => Verdict::Unknown,
                // It gets no new clients. Its rooms stay, because the fault may be brief, and because
                // a room must live at one upstream for all nodes.
                (Verdict::Healthy, false) => {
                    let drain = Drain {
                        since: agreed.wall,
                        by: String::new(),
                        deadline: None,
                    };
                    state.drains.insert(upstream.clone(), drain);
                    continue;
                }
                _ => continue,
            };
            state.verdicts.insert(upstream.clone(), verdict(health));
        }

        if self.decides_alone
            && let Some(site) = working_site(&state)
        {
            state.application_site = Some(site);
        }
        state
    }
}

/// Returns another site for an application whose own site has no working upstream.
fn working_site(state: &State) -> Option<SiteName> {
    let present = state.application_site.as_ref()?;
    let spec = state.spec.as_ref()?;

    let upstreams = spec.http_upstreams();
    let working = upstreams.filter(|it| state.verdict(&it.name) != Verdict::Unhealthy);
    let sites: Vec<_> = working.map(|upstream| &upstream.site).collect();
    if sites.contains(&present) {
        return None;
    }
    sites.first().copied().cloned()
}
