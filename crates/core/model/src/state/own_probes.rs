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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{rich_state, upstream};

    /// The application runs at `sbg`, whose upstreams are the healthy ones.
    fn agreed() -> State {
        let mut state = rich_state();
        state.drains = Default::default();
        state.application_site = Some(SiteName::new("sbg").unwrap());

        for (name, health) in [
            ("gra-meet-1", Verdict::Unhealthy),
            ("gra-meet-2", Verdict::Unhealthy),
            ("sbg-meet-1", Verdict::Healthy),
            ("sbg-meet-2", Verdict::Healthy),
        ] {
            let record = VerdictRecord {
                health,
                since: state.wall,
                evidence: Vec::new(),
            };
            state.verdicts.insert(upstream(name), record);
        }
        state
    }

    /// Returns the probes of a node that reaches only the upstreams at `gra`.
    fn probes_at_gra(state: &State) -> OwnProbes {
        let mut probes = OwnProbes::default();
        for upstream in &state.spec.as_ref().unwrap().upstreams {
            probes.compare(state, &upstream.name, Some(upstream.site.as_str() == "gra"));
        }
        probes
    }

    fn verdicts_at_gra_and_sbg(state: &State) -> [Verdict; 2] {
        ["gra-meet-1", "sbg-meet-1"].map(|name| state.verdict(&upstream(name)))
    }

    #[test]
    fn with_a_quorum_own_probes_move_no_room_and_no_application() {
        let agreed = agreed();
        let routed = probes_at_gra(&agreed).apply_to(&agreed);

        assert_eq!(
            verdicts_at_gra_and_sbg(&routed),
            [Verdict::Unknown, Verdict::Draining]
        );
        assert_eq!(routed.application_site, agreed.application_site);
    }

    #[test]
    fn a_node_that_decides_alone_moves_the_application_to_its_upstreams() {
        let agreed = agreed();
        let mut probes = probes_at_gra(&agreed);
        probes.decides_alone = true;
        let routed = probes.apply_to(&agreed);

        assert_eq!(
            verdicts_at_gra_and_sbg(&routed),
            [Verdict::Healthy, Verdict::Unhealthy]
        );
        assert_eq!(routed.application_site, SiteName::new("gra").ok());
    }

    #[test]
    fn a_probe_that_agrees_again_leaves_no_trace() {
        let agreed = agreed();
        let mut probes = OwnProbes::default();
        probes.compare(&agreed, &upstream("sbg-meet-1"), Some(false));
        assert_ne!(probes.apply_to(&agreed), agreed);

        probes.compare(&agreed, &upstream("sbg-meet-1"), Some(true));
        assert_eq!(probes.apply_to(&agreed), agreed);
    }
}
