//! Fits a built-in scenario to an address that a provider moves.

use crate::scenario::{Action, Limit, Scenario, builtins};
use std::time::Duration;
use twinsite_model::spec::ProviderKind;

/// Timeout for a move by a provider. OVH takes up to 90 s, and a failed task is repeated.
const MOVE_TIMEOUT: Duration = Duration::from_mins(3);

/// Gives the moves of a built-in scenario the provider's time, and removes the limits that only the
/// provider could keep. `text` is the scenario's file. An operator's own file stays as written.
pub fn fit_to_provider(scenario: &mut Scenario, text: &str, provider: ProviderKind) {
    let is_builtin = builtins().iter().any(|builtin| builtin.text == text);
    let moves = scenario
        .steps()
        .any(|step| matches!(step.action, Action::Switchover(_)));
    if !is_builtin || !moves || !provider.reach().needs_calls() {
        return;
    }

    let timeout = Limit::fixed(MOVE_TIMEOUT);
    for step in &mut scenario.steps {
        if let Action::Wait(wait) = &mut step.get_mut().action {
            wait.within = timeout.clone();
        }
    }
    scenario.observe.settle = timeout.clone();
    scenario.way_back.within = timeout;

    // The provider switches without notice, which resets the newest connections. A client that
    // retries must still succeed, so `failed_requests` stays.
    scenario.limits.broken_attempts = None;
    scenario.limits.refused_attempts = None;
    scenario.limits.http_gap = None;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::limits::exceeded;
    use crate::live::{ClientObservations, lasts_at_most};
    use crate::scenario::builtin;
    use twinsite_model::{Profile, Timing};

    fn fitted(appended_text: &str, provider: ProviderKind) -> Scenario {
        let text = builtin("switchover-and-back").unwrap().text.to_owned() + appended_text;
        let mut scenario = Scenario::parse("file", &text).unwrap();
        fit_to_provider(&mut scenario, &text, provider);
        scenario
    }

    fn is_aborted(scenario: &Scenario, broken: u64, given_up: u64) -> bool {
        let seen = ClientObservations {
            broken,
            given_up,
            ..ClientObservations::default()
        };
        exceeded(&scenario.limits, &Timing::of(Profile::Wan), &seen).is_some()
    }

    #[test]
    fn a_provider_may_be_slow_and_reset_but_fail_no_request() {
        let scenario = fitted("", ProviderKind::Ovh);

        assert!(!is_aborted(&scenario, 1, 0));
        assert!(is_aborted(&scenario, 0, 1));
        assert!(lasts_at_most(&scenario, &Timing::of(Profile::Wan)).0 > 3 * MOVE_TIMEOUT);
    }

    #[test]
    fn own_files_and_shared_networks_keep_their_limits() {
        assert!(is_aborted(&fitted("# ours", ProviderKind::Ovh), 1, 0));
        assert!(is_aborted(&fitted("", ProviderKind::Netlink), 1, 0));
    }
}
