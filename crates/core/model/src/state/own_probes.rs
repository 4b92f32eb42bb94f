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
    decides_alone: bool,
    /// The move of the application that the node has made alone, until the cluster adopts it.
    application_move: Option<SiteChange>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct SiteChange {
    /// The agreed site, which the node has left.
    from: SiteName,
    to: SiteName,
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

    /// Records whether the node decides alone. If so, it leaves a site without a working upstream.
    pub fn set_decides_alone(&mut self, agreed: &State, decides_alone: bool) {
        self.decides_alone = decides_alone;
        self.application_move
            .take_if(|change| agreed.application_site.as_ref() != Some(&change.from));

        if decides_alone
            && let Some(from) = agreed.application_site.clone()
            && let Some(to) = working_site(&self.apply_to(agreed))
        {
            self.application_move = (to != from).then_some(SiteChange { from, to });
        }
    }

    /// Returns the site to which the node has moved the application alone.
    pub fn application_site(&self) -> Option<&SiteName> {
        self.application_move.as_ref().map(|change| &change.to)
    }

    /// Lets the agreed site count again, although the cluster has not adopted the node's choice.
    pub fn forget_application_site(&mut self) {
        self.application_move = None;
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

        if let Some(SiteChange { from, to }) = &self.application_move
            && agreed.application_site.as_ref() == Some(from)
        {
            state.application_site = Some(to.clone());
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
        state.drains.clear();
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
        probes.set_decides_alone(&agreed, true);
        let routed = probes.apply_to(&agreed);

        assert_eq!(
            verdicts_at_gra_and_sbg(&routed),
            [Verdict::Healthy, Verdict::Unhealthy]
        );
        assert_eq!(routed.application_site, SiteName::new("gra").ok());
    }

    #[test]
    fn the_application_stays_when_its_former_site_and_the_quorum_return() {
        let mut agreed = agreed();
        let mut probes = probes_at_gra(&agreed);
        probes.set_decides_alone(&agreed, true);

        probes.compare(&agreed, &upstream("sbg-meet-1"), Some(true));
        for decides_alone in [true, false] {
            probes.set_decides_alone(&agreed, decides_alone);
            let routed = probes.apply_to(&agreed);
            assert_eq!(routed.application_site, SiteName::new("gra").ok());
        }

        agreed.application_site = probes.application_site().cloned();
        probes.set_decides_alone(&agreed, false);
        assert_eq!(
            probes.application_site(),
            None,
            "the cluster has adopted it"
        );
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
