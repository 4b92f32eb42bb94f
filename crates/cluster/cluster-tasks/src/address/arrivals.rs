//! Whether each address has arrived at its owner. A provider may change a route long after the
//! move's step has timed out, so this is derived from the agreed state and the observed route, on
//! every pass.

use std::collections::BTreeMap;
use twinsite_controller::RoutingView;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    DisabledRule, FloatingIpName, Operation, Owner, State, Step, StepResult, Token,
};

/// The progress of an address towards the owner of one token. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Arrival {
    /// The clients' packets may still go to an earlier owner.
    Pending,
    /// The packets go to the owner.
    Observed,
    /// This node has also done its part: it has kept, closed or reset the connections of earlier
    /// owners.
    Completed,
}

/// The arrival of each address that has an owner.
#[derive(Debug, Default)]
pub struct Arrivals(BTreeMap<FloatingIpName, (Token, Arrival)>);

impl Arrivals {
    /// Returns the progress of an address. One without an owner is pending.
    pub fn of(&self, ip: &FloatingIpName) -> Arrival {
        self.0
            .get(ip)
            .map_or(Arrival::Pending, |(_, arrival)| *arrival)
    }

    pub(crate) fn are_completed(&self) -> bool {
        self.0
            .values()
            .all(|(_, arrival)| *arrival == Arrival::Completed)
    }

    /// Follows the owners, and the known readings of each provider. Returns whether any progress
    /// has changed.
    pub(crate) fn update(
        &mut self,
        state: &State,
        readings: impl Fn(&FloatingIpName) -> Vec<RoutingView>,
    ) -> bool {
        let before = std::mem::take(&mut self.0);
        for ip in state.spec.iter().flat_map(|spec| spec.service_ips()) {
            let Some(owner) = state.owner(&ip.name) else {
                continue;
            };
            let arrival = match before.get(&ip.name) {
                Some((token, arrival)) if *token == owner.token && *arrival != Arrival::Pending => {
                    *arrival
                }
                _ if has_arrived(state, ip, owner, || readings(&ip.name)) => Arrival::Observed,
                _ => Arrival::Pending,
            };
            self.0.insert(ip.name.clone(), (owner.token, arrival));
        }
        self.0 != before
    }

    pub(crate) fn complete(&mut self, ip: &FloatingIpName) {
        if let Some((_, arrival)) = self.0.get_mut(ip) {
            *arrival = Arrival::Completed;
        }
    }
}

/// Returns the move that gave an address to its owner, whether it runs or has ended.
pub(crate) fn assignment<'a>(state: &'a State, ip: &FloatingIpName) -> Option<&'a Operation> {
    let entry = state.floating_ips.get(ip)?;
    let owner = entry.owner.as_ref()?;
    let running = entry
        .operation
        .as_ref()
        .filter(|operation| operation.token == Some(owner.token));
    running.or_else(|| state.move_to(ip, owner))
}

fn has_arrived(
    state: &State,
    ip: &FloatingIpSpec,
    owner: &Owner,
    readings: impl FnOnce() -> Vec<RoutingView>,
) -> bool {
    // The history no longer has the move, so it was long ago.
    let Some(operation) = assignment(state, &ip.name) else {
        return true;
    };

    let observed = operation
        .step(Step::Observe)
        .and_then(|step| step.finished)
        .map(|(_, result)| result);
    if !ip.reach().needs_calls() {
        return observed.is_some() || operation.ended.is_some();
    }
    if observed == Some(StepResult::Done) {
        return true;
    }

    // An older reading may show the route of an earlier move to the same node.
    let last_call = state
        .floating_ips
        .get(&ip.name)
        .map(|entry| entry.last_call);
    let is_final = |view: &RoutingView| !view.busy && Some(view.after) == last_call;
    let is_routed_to_owner = readings()
        .iter()
        .any(|view| is_final(view) && view.to == Some(owner.node));
    DisabledRule::LateRouteIgnored.hook(is_routed_to_owner, false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{ip, moved_state};
    use std::time::Duration;
    use twinsite_model::{NodeId, ProviderCallId};

    fn reading(to: u64, after: u64, busy: bool) -> RoutingView {
        let to = Some(NodeId(to));
        let after = ProviderCallId(after);
        let age = Duration::ZERO;
        RoutingView {
            to,
            busy,
            after,
            by: NodeId(1),
            age,
            lifetime: age,
            ttl: Duration::ZERO,
        }
    }

    #[test]
    fn a_route_that_changes_after_the_timeout_is_an_arrival() {
        let state = moved_state(StepResult::TimedOut);
        let mut arrivals = Arrivals::default();
        let mut after = |view: RoutingView| {
            arrivals.update(&state, |_| vec![view.clone()]);
            arrivals.of(&ip())
        };
        assert_eq!(
            after(reading(1, 2, false)),
            Arrival::Pending,
            "still at the former owner"
        );

        assert_eq!(
            after(reading(3, 1, false)),
            Arrival::Pending,
            "read before the last call"
        );
        assert_eq!(
            after(reading(3, 2, true)),
            Arrival::Pending,
            "a task may change the route"
        );
        assert_eq!(after(reading(3, 2, false)), Arrival::Observed);
        assert_eq!(
            after(reading(1, 2, true)),
            Arrival::Observed,
            "an arrival is final"
        );
    }

    #[test]
    fn a_node_that_missed_the_move_completes_it_once_for_each_token() {
        let mut state = moved_state(StepResult::Done);
        let mut arrivals = Arrivals::default();
        assert!(arrivals.update(&state, |_| Vec::new()));
        assert_eq!(arrivals.of(&ip()), Arrival::Observed);
        arrivals.complete(&ip());
        assert!(!arrivals.update(&state, |_| Vec::new()) && arrivals.are_completed());
        state.floating_ips[&ip()].owner.as_mut().unwrap().token = Token::new(1, 9);
        assert!(arrivals.update(&state, |_| Vec::new()) && !arrivals.are_completed());
    }
}
