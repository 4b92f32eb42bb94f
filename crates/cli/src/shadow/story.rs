//! Prints observations and predictions as they happen, and a comparison at the end.

use super::outages::{Change, Outages, Sum};
use super::would_be::{Said, Seen};
use crate::error::CliError;
use crate::{output, words};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_agents::Machine;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::Notice;
use twinsite_model::{BootTime, ClusterSpec, FloatingIpName, NodeId, OperationKind, State};
use twinsite_node::tasks::tidings::{self, Tidings};

/// Real and predicted downtime of one address.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// Outages of the existing setup.
    pub today: Outages,
    /// Predicted outages with twinsite.
    pub would_be: Outages,
}

/// Prints the shadow report.
pub(super) struct Story {
    json: bool,
    names: BTreeMap<NodeId, String>,
    addresses: BTreeMap<FloatingIpName, String>,
    instances: usize,
    tidings: Tidings,
    before: Seen,
}

/// The kind of a line.
#[derive(Clone, Copy)]
enum Column {
    /// An observation.
    Seen,
    /// A prediction of twinsite's notifications or actions.
    Would,
}

impl Story {
    /// Creates a reporter for this cluster.
    pub(super) fn new(spec: &ClusterSpec, json: bool) -> Self {
        let addresses = spec.floating_ips.iter().map(|ip| (ip.name.clone(), ip.address.to_string()));
        Self {
            json,
            names: spec.nodes.iter().map(|node| (node.id, node.name.to_string())).collect(),
            addresses: addresses.collect(),
            instances: spec.upstreams.len(),
            tidings: Tidings::default(),
            before: Seen { hosts: spec.nodes.iter().map(|node| node.id).collect(), ..Seen::default() },
        }
    }

    fn tell(&self, column: Column, about: &str, text: &str) -> Result<(), CliError> {
        let at = words::time(TokioRuntime::wall_now().0);
        let kind = match column {
            Column::Seen => "seen",
            Column::Would => "would",
        };
        if self.json {
            return output::json(&json!({ "at": at, "kind": kind, "about": about, "text": text }));
        }
        output::line(&format!("{at}  {kind:<5}  {text}"))
    }

    fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| format!("node {node}"))
    }

    /// Prints the number of observed hosts, instances and addresses.
    pub(super) fn begins(&self) -> Result<(), CliError> {
        let (hosts, instances, addresses) = (self.names.len(), self.instances, self.addresses.len());
        let what = format!("{hosts} hosts, {instances} instances, {addresses} addresses");
        self.tell(Column::Seen, "begin", &format!("looking at {what}; nothing is bound, written or changed"))
    }

    /// Prints the differences from the previous observation.
    pub(super) fn seen(&mut self, seen: &Seen) -> Result<(), CliError> {
        if *seen == self.before {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.before, seen.clone());
        for gone in before.hosts.difference(&seen.hosts) {
            self.tell(Column::Seen, "host", &format!("{} is silent", self.name(*gone)))?;
        }
        for back in seen.hosts.difference(&before.hosts) {
            self.tell(Column::Seen, "host", &format!("{} answers again", self.name(*back)))?;
        }
        for now in &seen.upstreams {
            let known = before.upstreams.iter().find(|known| known.upstream == now.upstream);
            let (name, detail) = (&now.upstream, &now.detail);
            match (known.is_none_or(|known| known.healthy), now.healthy) {
                (true, false) => {
                    self.tell(Column::Seen, "instance", &format!("{name} fails its probes: {detail}"))?;
                }
                (false, true) => {
                    self.tell(Column::Seen, "instance", &format!("{name} answers its probes again"))?;
                }
                _ => {}
            }
        }
        for (ip, answers) in &seen.addresses {
            if !answers && !before.addresses.contains_key(ip) {
                let text = format!("{} takes no connections, and has not since this began", self.address(ip));
                self.tell(Column::Seen, "address", &text)?;
            }
        }
        Ok(())
    }

    fn address(&self, ip: &FloatingIpName) -> String {
        self.addresses.get(ip).map_or_else(|| ip.to_string(), |address| format!("{ip} ({address})"))
    }

    /// Prints the start or end of an address's real outage.
    pub(super) fn today(&self, ip: &FloatingIpName, change: Change) -> Result<(), CliError> {
        let address = self.address(ip);
        let text = match change {
            Change::Began => format!("{address} takes no connections"),
            Change::Over(away) => format!("{address} takes connections again, after {}", human(away)),
        };
        self.tell(Column::Seen, "address", &text)
    }

    /// Prints the predicted end of an outage.
    pub(super) fn would_answer(&self, ip: &FloatingIpName, away: Duration) -> Result<(), CliError> {
        self.tell(Column::Would, "address", &format!("{ip} would answer again, after {}", human(away)))
    }

    /// Prints that this host lost or regained contact with a quorum.
    pub(super) fn blind(&self, change: Change) -> Result<(), CliError> {
        let text = match change {
            Change::Began => "most hosts are silent from here: more likely this host's own network; nothing counts meanwhile"
                .to_owned(),
            Change::Over(away) => format!("most hosts are heard again, after {}", human(away)),
        };
        self.tell(Column::Seen, "quorum", &text)
    }

    /// Prints a notification that the cluster would send.
    pub(super) fn said(&mut self, now: BootTime, said: &Said, state: &State) -> Result<(), CliError> {
        let names = self.names.clone();
        let name = |node| names.get(&node).cloned().unwrap_or_else(|| format!("node {node}"));
        let told = match said {
            Said::Notice(notice @ Notice::Decided(decision)) => {
                let evidence = decision.evidence.join("; ");
                let told = self.tidings.notice(now, notice, &name);
                told.map(|told| (told.about, format!("{} ({evidence})", told.title)))
            }
            Said::Notice(notice) => {
                self.tidings.notice(now, notice, &name).map(|told| (told.about, told.title))
            }
            Said::Ended { ip, operation, outcome } => {
                let ended = state.history.iter().rev().find(|known| known.id == *operation);
                ended.and_then(|ended| match ended.kind {
                    OperationKind::Placement => {
                        Some(("placed", format!("{ip} would be at {}", name(ended.target))))
                    }
                    _ => tidings::ended(ip, ended, *outcome, &name).map(|told| (told.about, told.title)),
                })
            }
        };
        told.map_or(Ok(()), |(about, text)| self.tell(Column::Would, about, &text))
    }

    /// Prints the comparison of real and predicted downtime.
    pub(super) fn ends(
        &self,
        watched: Duration,
        blind: Sum,
        accounts: &BTreeMap<FloatingIpName, Account>,
    ) -> Result<(), CliError> {
        if self.json {
            let addresses: serde_json::Map<_, _> = accounts
                .iter()
                .map(|(ip, account)| {
                    let both = json!({
                        "today": numbers(account.today.sum()),
                        "with_twinsite": numbers(account.would_be.sum()),
                    });
                    (ip.to_string(), both)
                })
                .collect();
            return output::json(&json!({
                "kind": "summary",
                "watched_ms": millis(watched),
                "blind_ms": millis(blind.together),
                "addresses": addresses,
            }));
        }
        let mut table = output::table(&["ADDRESS", "", "AWAY", "LONGEST", "TOGETHER"]);
        for (ip, account) in accounts {
            for (world, sum) in [("today", account.today.sum()), ("with twinsite", account.would_be.sum())] {
                let times = format!("{} times", sum.count);
                table.add_row([
                    ip.to_string(),
                    world.to_owned(),
                    times,
                    human(sum.longest),
                    human(sum.together),
                ]);
            }
        }
        output::line("")?;
        output::line(&table.to_string())?;
        let blind = match blind.together {
            Duration::ZERO => String::new(),
            unseen => format!("; {} of it do not count, for most hosts were silent from here", human(unseen)),
        };
        output::line(&format!("\nWatched for {}{blind}.", human(watched)))
    }
}

fn numbers(sum: Sum) -> Value {
    json!({ "times": sum.count, "longest_ms": millis(sum.longest), "together_ms": millis(sum.together) })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration to a tenth of a second, which is the precision of the probes.
fn human(duration: Duration) -> String {
    let tenths = millis(duration) / 100;
    humantime::format_duration(Duration::from_millis(tenths * 100)).to_string()
}
