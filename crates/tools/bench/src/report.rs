//! Medians of the rounds, and how they compare.

use crate::cases::{CASES, ProxyMeasurement};
use crate::proxies::ProxyKind;
use serde::Serialize;
use std::collections::BTreeMap;

/// All rounds: by case and proxy.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    cases: BTreeMap<&'static str, BTreeMap<ProxyKind, Vec<ProxyMeasurement>>>,
}

impl Report {
    pub(crate) fn note(&mut self, case: &'static str, peer: ProxyKind, measured: ProxyMeasurement) {
        self.cases.entry(case).or_default().entry(peer).or_default().push(measured);
    }

    /// Formats a table of the medians, with each proxy's ratio to the best competitor.
    pub(crate) fn table(&self) -> String {
        let mut text = format!(
            "{:<17} {:<9} {:>10} {:>12} {:>9} {:>9} {:>11} {:>8}\n",
            "case", "proxy", "cpu us", "per second", "p50 us", "p99 us", "B/socket", "to best"
        );
        for case in CASES {
            let Some(peers) = self.cases.get(case.name) else { continue };
            let cost = |peer: ProxyKind| peers.get(&peer).map(|rounds| figure(case.name, rounds));
            let others = ProxyKind::ALL.into_iter().filter(|peer| *peer != ProxyKind::Twinsite);
            let best = others.filter_map(cost).fold(f64::INFINITY, f64::min);
            for (peer, rounds) in peers {
                let whole =
                    |value: Option<f64>| value.map_or_else(String::new, |value| format!("{value:.0}"));
                let optional = |of: fn(&ProxyMeasurement) -> Option<u64>| {
                    median(rounds.iter().filter_map(of).map(|value| value as f64))
                };
                let ratio = figure(case.name, rounds) / best;
                text += &format!(
                    "{:<17} {:<9} {:>10.2} {:>12} {:>9} {:>9} {:>11} {:>8}\n",
                    case.name,
                    peer.name(),
                    median(rounds.iter().map(|one| one.cpu_us)).unwrap_or_default(),
                    whole(median(rounds.iter().map(|one| one.per_second)).filter(|rate| *rate > 0.0)),
                    whole(optional(|one| one.p50_us)),
                    whole(optional(|one| one.p99_us)),
                    whole(optional(|one| one.memory)),
                    if ratio.is_finite() { format!("{ratio:.2}") } else { String::new() },
                );
            }
        }
        text
    }
}

impl Report {
    /// Formats the compared metric of each case as a Markdown table.
    pub(crate) fn summary(&self, command: &str, machine: &str) -> String {
        let mut rows =
            vec![["what", "twinsite", "nginx", "HAProxy", "Caddy", "to the best"].map(str::to_owned)];
        rows.push(std::array::from_fn(|column| if column == 0 { "---" } else { "---:" }.to_owned()));
        for case in CASES {
            let Some(peers) = self.cases.get(case.name) else { continue };
            let of = |peer: ProxyKind| peers.get(&peer).map(|rounds| figure(case.name, rounds));
            let others = ProxyKind::ALL.into_iter().filter(|peer| *peer != ProxyKind::Twinsite);
            let best = others.filter_map(of).fold(f64::INFINITY, f64::min);
            let cell = |peer| of(peer).map_or_else(String::new, |value| in_its_unit(case.name, value));
            let ratio = of(ProxyKind::Twinsite).map(|ours| ours / best).filter(|ratio| ratio.is_finite());
            rows.push([
                case.says.to_owned(),
                cell(ProxyKind::Twinsite),
                cell(ProxyKind::Nginx),
                cell(ProxyKind::Haproxy),
                cell(ProxyKind::Caddy),
                ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}")),
            ]);
        }
        let width =
            |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
        let widths: [usize; 6] = std::array::from_fn(width);
        let mut text = String::new();
        for row in &rows {
            for (column, (cell, width)) in row.iter().zip(widths).enumerate() {
                let fill = " ".repeat(width.saturating_sub(cell.chars().count()));
                text += &if column == 0 { format!("| {cell}{fill} ") } else { format!("| {fill}{cell} ") };
            }
            text += "|\n";
        }
        let rounds = self.cases.values().flat_map(BTreeMap::values).map(Vec::len).max().unwrap_or_default();
        text + &format!(
            "\nMedians of {rounds} rounds on {machine}, each proxy alone on one processor; by `{command}`. Times are the CPU time (user and system) of the proxy's processes per response or message.\n"
        )
    }
}

fn in_its_unit(case: &str, value: f64) -> String {
    if case.contains("idle") {
        return format!("{:.1} kB", value / 1_000.0);
    }
    if value >= 1_000.0 { format!("{:.1} ms", value / 1_000.0) } else { format!("{value:.1} \u{b5}s") }
}

/// Returns the compared metric: p99 latency for half-rate cases, memory if it was measured, and CPU time otherwise.
fn figure(case: &str, rounds: &[ProxyMeasurement]) -> f64 {
    if case.ends_with("-half") {
        let slowest = rounds.iter().filter_map(|one| one.p99_us).map(|time| time as f64);
        return median(slowest).unwrap_or(f64::INFINITY);
    }
    let memory = median(rounds.iter().filter_map(|one| one.memory).map(|memory| memory as f64));
    memory.or_else(|| median(rounds.iter().map(|one| one.cpu_us))).unwrap_or(f64::INFINITY)
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ours_is_compared_with_the_best_of_the_others() {
        let measured =
            |cpu_us| ProxyMeasurement { cpu_us, per_second: 1.0, p50_us: None, p99_us: None, memory: None };
        let mut report = Report::default();
        for (peer, times) in [
            (ProxyKind::Twinsite, [9.0, 30.0, 12.0]),
            (ProxyKind::Nginx, [24.0, 25.0, 1.0]),
            (ProxyKind::Caddy, [99.0; 3]),
        ] {
            for time in times {
                report.note("small", peer, measured(time));
            }
        }
        let table = report.table();
        let ours = table.lines().find(|line| line.contains("twinsite")).unwrap();
        assert!(ours.contains(" 12.00 ") && ours.ends_with(" 0.50"), "{table}");
        let summary = report.summary("bench", "2 cores");
        let row = summary.lines().find(|line| line.starts_with("| small request")).unwrap();
        assert!(row.contains(" 12.0 \u{b5}s ") && row.ends_with(" 0.50 |"), "{summary}");
        assert!(summary.contains("Medians of 3 rounds"), "{summary}");
    }
}
