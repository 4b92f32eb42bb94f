//! Checks which node answers for each address, after every step of the simulation.

use super::oracle::Oracle;
use crate::clock::TrueTime;
use crate::cluster::world::node::Node;
use crate::trace::Trace;
use crate::violation::Rule;
use std::collections::BTreeMap;
use twinsite_model::{FloatingIpName, NodeId, Token};

/// History of the nodes that answered for each address.
#[derive(Default)]
pub(crate) struct OwnershipChecker {
    answering: BTreeMap<FloatingIpName, Option<(NodeId, Token)>>,
    newest: BTreeMap<FloatingIpName, Token>,
    /// Each time at which a node began to answer for an address, with its token.
    takeovers: BTreeMap<FloatingIpName, Vec<(TrueTime, Token)>>,
    /// Number of times that a node began to answer.
    pub(crate) taken_over: u64,
}

impl OwnershipChecker {
    pub(crate) fn new(ips: Vec<FloatingIpName>) -> Self {
        Self {
            answering: ips.into_iter().map(|ip| (ip, None)).collect(),
            ..Self::default()
        }
    }

    /// Checks that at most one node answers for an address, and that tokens never decrease.
    /// Checking at each step suffices, because no node begins to answer between steps.
    pub(crate) fn check(
        &mut self,
        nodes: &[Node],
        now: TrueTime,
        trace: &mut Trace,
        oracle: &mut Oracle,
    ) {
        for (ip, known) in &mut self.answering {
            let mut answering = None;
            for node in nodes {
                let Some((token, _)) = node.kernel.answers(ip) else {
                    continue;
                };
                if node.kernel.is_excused() {
                    continue;
                }

                if let Some((other, under)) = answering.replace((node.id, token)) {
                    let detail = format!(
                        "{ip}: {other} answers under {under}, {} under {token}",
                        node.id
                    );
                    oracle.report(Rule::OneAnswer, now, detail);
                }
            }

            if answering == *known {
                continue;
            }

            *known = answering;
            let Some((node, token)) = answering else {
                trace.note(now, || format!("no node answers for {ip}"));
                continue;
            };

            trace.mix(&[now, node.0, token.epoch.0]);
            trace.note(now, || format!("{node} answers for {ip} under {token}"));
            self.taken_over += 1;
            let takeovers = self.takeovers.entry(ip.clone()).or_default();
            takeovers.push((now, token));

            let newest = self.newest.entry(ip.clone()).or_insert(token);
            if token < *newest {
                let detail = format!("{ip}: {node} answers under {token} after {newest}");
                oracle.report(Rule::TokensGrow, now, detail);
            }
            *newest = token.max(*newest);
        }
    }

    /// Returns the node that answers for an address, with its token.
    pub(crate) fn answers(&self, ip: &FloatingIpName) -> Option<(NodeId, Token)> {
        self.answering.get(ip).copied().flatten()
    }

    /// Returns each time at which a node began to answer for an address, the oldest first.
    pub(crate) fn takeovers(&self, ip: &FloatingIpName) -> &[(TrueTime, Token)] {
        self.takeovers.get(ip).map_or(&[], Vec::as_slice)
    }

    /// All addresses.
    pub(crate) fn all(&self) -> impl Iterator<Item = &FloatingIpName> {
        self.answering.keys()
    }
}
