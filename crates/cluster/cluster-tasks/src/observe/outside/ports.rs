//! Combines the probes of all ports of one floating IP.

use super::result::ExternalProbeResult;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_controller::PathQuality;
use twinsite_model::BootTime;

/// The results of all ports of a floating IP.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortResults {
    /// The ports that have been probed: good, silent after a response, or never reached.
    pub states: BTreeMap<u16, PathQuality>,
    /// Time since which the result has been [`ExternalProbeResult::Silent`].
    pub silent_since: Option<BootTime>,
}

/// The latest probes of one address.
#[derive(Debug, Default)]
pub(super) struct PortHistory {
    /// Whether this node owns the address. Its probes then pass no network, and do not count as
    /// having reached a port.
    pub(super) is_local: bool,
    /// The response at the port that has the identity page.
    identity: Option<ExternalProbeResult>,
    /// The error at each probed port; `None` if it responded.
    errors: BTreeMap<u16, Option<String>>,
    reached: BTreeSet<u16>,
    silent_since: Option<BootTime>,
}

impl PortHistory {
    /// Returns a history that knows only which of these ports have ever answered.
    pub(super) fn for_next_owner(&self, ports: &[u16]) -> Self {
        let reached = self.reached.iter().filter(|port| ports.contains(port));
        Self {
            reached: reached.copied().collect(),
            ..Self::default()
        }
    }

    pub(super) fn identity(&self) -> Option<ExternalProbeResult> {
        self.identity.clone()
    }

    pub(super) fn record_identity(&mut self, port: u16, identity: ExternalProbeResult) {
        let error = match &identity {
            ExternalProbeResult::Answered(_) => None,
            ExternalProbeResult::Silent { detail, .. } => Some(detail.clone()),
        };
        self.record([(port, error)]);
        self.identity = Some(identity);
    }

    pub(super) fn record(&mut self, results: impl IntoIterator<Item = (u16, Option<String>)>) {
        for (port, error) in results {
            if error.is_none() && !self.is_local {
                self.reached.insert(port);
            }
            self.errors.insert(port, error);
        }
    }

    /// Returns the identity, unless another port has fallen silent.
    pub(super) fn conclude(&mut self, now: BootTime) -> Option<ExternalProbeResult> {
        let closed = self
            .reached
            .iter()
            .find_map(|port| Some((*port, self.errors.get(port)?.clone()?)));
        let result = match (self.identity()?, closed) {
            (ExternalProbeResult::Answered(_), Some((port, detail))) => {
                ExternalProbeResult::Silent {
                    port: Some(port),
                    detail,
                }
            }
            (identity, _) => identity,
        };
        let is_silent = matches!(result, ExternalProbeResult::Silent { .. });
        self.silent_since = is_silent.then(|| self.silent_since.unwrap_or(now));
        Some(result)
    }

    pub(super) fn results(&self) -> PortResults {
        let state = |port, error: &Option<String>| match error {
            None => PathQuality::Good,
            Some(_) if self.reached.contains(&port) => PathQuality::Silent,
            Some(_) => PathQuality::Unreached,
        };
        let states = self
            .errors
            .iter()
            .map(|(port, error)| (*port, state(*port, error)))
            .collect();
        PortResults {
            states,
            silent_since: self.silent_since,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_that_reaches_itself_has_not_reached_the_port() {
        for (is_local, expected) in [(true, PathQuality::Unreached), (false, PathQuality::Silent)] {
            let mut history = PortHistory {
                is_local,
                ..PortHistory::default()
            };
            history.record([(443, None), (443, Some("refused".to_owned()))]);
            assert_eq!(history.results().states[&443], expected);
        }
    }
}
