//! Prints observations and predictions as they happen, and a comparison at the end.

use super::outages::{OutageEvent, OutageTotals, OutageTracker};
use super::shadow_cluster::{ProbeSnapshot, ShadowEvent};
use crate::error::CliError;
use crate::{format, output};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::Notice;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, OperationKind, State};
use twinsite_node::tasks::notification_text;

/// Real and predicted downtime of one address.
#[derive(Debug, Default)]
pub(super) struct DowntimeComparison {
    /// Outages of the existing setup.
    pub today: OutageTracker,
    /// Predicted outages with twinsite.
    pub shadow_cluster: OutageTracker,
}

/// Prints the shadow report.
pub(super) struct ShadowReporter {
    json: bool,
    names: BTreeMap<NodeId, String>,
    addresses: BTreeMap<FloatingIpName, String>,
    instances: usize,
    before: ProbeSnapshot,
}

/// The kind of a line.
#[derive(Clone, Copy)]
enum Column {
    /// An observation.
    Seen,
    /// A prediction of twinsite's notifications or actions.
    Would,
}

impl ShadowReporter {
    /// Creates a reporter for this cluster.
    pub(super) fn new(spec: &ClusterSpec, json: bool) -> Self {
        let addresses = spec
            .floating_ips
            .with_spares()
            .iter()
            .map(|ip| (ip.name.clone(), ip.label()));

        Self {
            json,
            names: spec
                .nodes
                .iter()
                .map(|node| (node.id, node.name.to_string()))
                .collect(),
            addresses: addresses.collect(),
            instances: spec.upstreams.len(),
            before: ProbeSnapshot {
                hosts: spec.nodes.iter().map(|node| node.id).collect(),
                ..ProbeSnapshot::default()
            },
        }
    }

    fn print_line(&self, column: Column, about: &str, text: &str) -> Result<(), CliError> {
        let at = format::time(TokioRuntime::wall_now().0);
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
        self.names
            .get(&node)
            .cloned()
            .unwrap_or_else(|| format!("node {node}"))
    }

    /// Prints the number of observed hosts, instances and addresses.
    pub(super) fn print_start(&self) -> Result<(), CliError> {
        let hosts = self.names.len();
        let instances = self.instances;
        let addresses = self.addresses.len();
        let what = format!("{hosts} hosts, {instances} instances, {addresses} addresses");
        self.print_line(
            Column::Seen,
            "begin",
            &format!("observing {what}; read-only: no address is bound and no data is written"),
        )
    }

    /// Prints the differences from the previous observation.
    pub(super) fn print_observation(&mut self, seen: &ProbeSnapshot) -> Result<(), CliError> {
        if *seen == self.before {
            return Ok(());
        }

        let before = std::mem::replace(&mut self.before, seen.clone());
        for gone in before.hosts.difference(&seen.hosts) {
            self.print_line(
                Column::Seen,
                "host",
                &format!("{} is silent", self.name(*gone)),
            )?;
        }

        for back in seen.hosts.difference(&before.hosts) {
            self.print_line(
                Column::Seen,
                "host",
                &format!("{} responds again", self.name(*back)),
            )?;
        }

        for now in &seen.upstreams {
            let known = before
                .upstreams
                .iter()
                .find(|known| known.upstream == now.upstream);

            let name = &now.upstream;
            let detail = &now.detail;
            match (known.is_none_or(|known| known.healthy), now.healthy) {
                (true, false) => {
                    self.print_line(
                        Column::Seen,
                        "instance",
                        &format!("{name} fails its probes: {detail}"),
                    )?;
                }
                (false, true) => {
                    self.print_line(
                        Column::Seen,
                        "instance",
                        &format!("{name} passes its probes again"),
                    )?;
                }
                _ => {}
            }
        }

        for (ip, answers) in &seen.addresses {
            if !answers && !before.addresses.contains_key(ip) {
                let text = format!(
                    "{} takes no connections, and has taken none since the observation began",
                    self.address(ip)
                );
                self.print_line(Column::Seen, "address", &text)?;
            }
        }

        Ok(())
    }

    fn address(&self, ip: &FloatingIpName) -> String {
        self.addresses
            .get(ip)
            .map_or_else(|| ip.to_string(), |address| format!("{ip} ({address})"))
    }

    /// Prints the start or end of an address's real outage.
    pub(super) fn print_real_outage(
        &self,
        ip: &FloatingIpName,
        change: OutageEvent,
    ) -> Result<(), CliError> {
        let address = self.address(ip);
        let text = match change {
            OutageEvent::Began => format!("{address} takes no connections"),
            OutageEvent::Over(away) => {
                format!(
                    "{address} takes connections again, after {}",
                    format_tenths(away)
                )
            }
        };
        self.print_line(Column::Seen, "address", &text)
    }

    /// Prints the predicted end of an outage.
    pub(super) fn print_predicted_recovery(
        &self,
        ip: &FloatingIpName,
        away: Duration,
    ) -> Result<(), CliError> {
        self.print_line(
            Column::Would,
            "address",
            &format!("{ip} would be served again after {}", format_tenths(away)),
        )
    }

    /// Prints that this host lost or regained contact with a quorum.
    pub(super) fn print_quorum_change(&self, change: OutageEvent) -> Result<(), CliError> {
        let text = match change {
            OutageEvent::Began => {
                "most hosts are unreachable, probably because of this host's own network; this \
                 period is not counted"
                    .to_owned()
            }
            OutageEvent::Over(away) => format!(
                "most hosts are reachable again after {}",
                format_tenths(away)
            ),
        };
        self.print_line(Column::Seen, "quorum", &text)
    }

    /// Prints a notification that the cluster would send.
    pub(super) fn print_prediction(
        &self,
        event: &ShadowEvent,
        state: &State,
    ) -> Result<(), CliError> {
        let names = self.names.clone();
        let name = |node| {
            names
                .get(&node)
                .cloned()
                .unwrap_or_else(|| format!("node {node}"))
        };

        let line = match event {
            ShadowEvent::Notice(notice @ Notice::Decided(decision)) => {
                let evidence = decision.evidence.join("; ");
                let notification = notification_text::of_notice(notice, &name);
                notification.map(|notification| {
                    (
                        notification.about,
                        format!("{} ({evidence})", notification.title),
                    )
                })
            }
            ShadowEvent::Notice(notice) => notification_text::of_notice(notice, &name)
                .map(|notification| (notification.about, notification.title)),
            ShadowEvent::Ended {
                ip,
                operation,
                outcome,
            } => {
                let ended = state
                    .history
                    .iter()
                    .rev()
                    .find(|known| known.id == *operation);
                ended.and_then(|ended| match ended.kind {
                    OperationKind::Placement => Some((
                        "placed".to_owned(),
                        format!("{ip} would be at {}", name(ended.target)),
                    )),
                    _ => notification_text::ended(state, ended, *outcome)
                        .map(|notification| (notification.about, notification.title)),
                })
            }
        };

        line.map_or(Ok(()), |(about, text)| {
            self.print_line(Column::Would, &about, &text)
        })
    }

    /// Prints the comparison of real and predicted downtime.
    pub(super) fn print_summary(
        &self,
        watched: Duration,
        blind: OutageTotals,
        accounts: &BTreeMap<FloatingIpName, DowntimeComparison>,
    ) -> Result<(), CliError> {
        if self.json {
            let addresses: serde_json::Map<_, _> = accounts
                .iter()
                .map(|(ip, account)| {
                    let both = json!({
                        "today": numbers(account.today.sum()),
                        "with_twinsite": numbers(account.shadow_cluster.sum()),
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
            for (world, sum) in [
                ("today", account.today.sum()),
                ("with twinsite", account.shadow_cluster.sum()),
            ] {
                let times = format!("{} times", sum.count);
                table.add_row([
                    ip.to_string(),
                    world.to_owned(),
                    times,
                    format_tenths(sum.longest),
                    format_tenths(sum.together),
                ]);
            }
        }

        output::line("")?;
        output::line(&table.to_string())?;
        let blind = match blind.together {
            Duration::ZERO => String::new(),
            unseen => format!(
                "; {} of that time is not counted, because most hosts were unreachable",
                format_tenths(unseen)
            ),
        };
        output::line(&format!("\nWatched for {}{blind}.", format_tenths(watched)))
    }
}

fn numbers(sum: OutageTotals) -> Value {
    json!({
        "times": sum.count,
        "longest_ms": millis(sum.longest),
        "together_ms": millis(sum.together),
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration to a tenth of a second, which is the precision of the probes.
fn format_tenths(duration: Duration) -> String {
    let tenths = millis(duration) / 100;
    humantime::format_duration(Duration::from_millis(tenths * 100)).to_string()
}
