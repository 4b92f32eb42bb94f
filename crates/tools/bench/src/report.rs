//! Medians and spreads of the rounds, and how they compare.

use crate::cases::{CASES, Case, ProxyMeasurement, Workload};
use crate::proxies::ProxyKind;
use serde::Serialize;
use std::collections::BTreeMap;

/// All rounds: by case and proxy.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(crate) versions: Vec<String>,
    cases: BTreeMap<&'static str, BTreeMap<ProxyKind, Vec<ProxyMeasurement>>>,
}

impl Report {
    pub(crate) fn note(&mut self, case: &'static str, peer: ProxyKind, measured: ProxyMeasurement) {
        self.cases
            .entry(case)
            .or_default()
            .entry(peer)
            .or_default()
            .push(measured);
    }

    /// Formats a Markdown table, with twinsite's ratios to the best peer and to the floor.
    pub(crate) fn table(&self) -> String {
        let names = ProxyKind::ALL.map(ProxyKind::name).join(" | ");
        let mut text = format!("| what | to the best peer | to the floor | {names} |\n|---|");
        text += &("---:|".repeat(ProxyKind::ALL.len() + 2) + "\n");

        for case in CASES {
            let Some(proxies) = self.cases.get(case.name) else {
                continue;
            };

            let figures = |proxy| {
                Sample::of(
                    proxies
                        .get(&proxy)?
                        .iter()
                        .filter_map(|it| figure(case, it)),
                )
            };

            let ratio = |others: &[ProxyKind]| {
                let best = others
                    .iter()
                    .filter_map(|it| Some(figures(*it)?.median))
                    .min_by(f64::total_cmp)?;
                let ratio = figures(ProxyKind::Twinsite)?.median / best;
                ratio.is_finite().then(|| format!("{ratio:.2}"))
            };

            let cell = |proxy| {
                let Sample { median, spread } = figures(proxy)?;
                let rates = Sample::of(
                    proxies[&proxy]
                        .iter()
                        .map(|it| it.per_second)
                        .filter(|it| *it > 0.0),
                );
                let rate = rates
                    .map(|it| format!(", {:.0}/s", it.median))
                    .unwrap_or_default();
                Some(format!(
                    "{} ±{:.0} %{rate}",
                    in_its_unit(case, median),
                    100.0 * spread
                ))
            };

            let ratios = [ratio(&ProxyKind::PEERS), ratio(&[ProxyKind::Floor])];
            let cells: Vec<_> = ratios
                .into_iter()
                .chain(ProxyKind::ALL.map(cell))
                .map(Option::unwrap_or_default)
                .collect();
            text += &format!("| {} | {} |\n", case.says, cells.join(" | "));
        }
        text + &format!("\nVersions: {}.\n", self.versions.join(", "))
    }

    /// Formats the table with its method.
    pub(crate) fn summary(&self, command: &str, machine: &str) -> String {
        let rounds = self
            .cases
            .values()
            .flat_map(BTreeMap::values)
            .map(Vec::len)
            .max()
            .unwrap_or_default();

        format!(
            "{}\n\
             Medians of {rounds} rounds on {machine}; by `{command}`. `--nginx`, `--haproxy` and \
             `--caddy` name the peers' programs.\n\n\
             - Times are processor time (user and system) for each response, echoed message or \
             connection. ± is half the range of the rounds.\n\
             - Each proxy runs alone on one processor. Clients and upstreams share the other, \
             which often limits the rate.\n\
             - twinsite serves a floating IP, so it checks its lease for each read and write.\n\
             - The floor is one `epoll` loop that only copies the bytes, with rustls for TLS.\n",
            self.table()
        )
    }
}

struct Sample {
    median: f64,
    /// Half the range, as a share of the median.
    spread: f64,
}

impl Sample {
    fn of(values: impl Iterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<_> = values.collect();
        values.sort_by(f64::total_cmp);
        let median = *values.get(values.len() / 2)?;
        Some(Self {
            median,
            spread: (values.last()? - values[0]) / 2.0 / median,
        })
    }
}

/// Returns the value by which a case compares the proxies.
fn figure(case: Case, measured: &ProxyMeasurement) -> Option<f64> {
    match case.what {
        Workload::Half(_) => measured.p99_us.map(|time| time as f64),
        Workload::Idle { .. } => measured.memory.map(|bytes| bytes as f64),
        _ => Some(measured.cpu_us),
    }
}

fn in_its_unit(case: Case, value: f64) -> String {
    match case.what {
        Workload::Idle { .. } => format!("{:.2} kB", value / 1_000.0),
        _ if value >= 1_000.0 => format!("{:.1} ms", value / 1_000.0),
        _ => format!("{value:.1} µs"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twinsite_is_compared_with_the_best_peer_and_with_the_floor() {
        let measured = |cpu_us| ProxyMeasurement {
            cpu_us,
            per_second: 7.0,
            p50_us: None,
            p99_us: None,
            memory: None,
        };

        let mut report = Report::default();
        for (peer, times) in [
            (ProxyKind::Twinsite, [9.0, 21.0, 12.0]),
            (ProxyKind::Nginx, [24.0, 25.0, 1.0]),
            (ProxyKind::Caddy, [99.0; 3]),
            (ProxyKind::Floor, [10.0; 3]),
        ] {
            for time in times {
                report.note("small", peer, measured(time));
            }
        }

        let summary = report.summary("bench", "2 cores");
        assert!(
            summary.contains("| small request | 0.50 | 1.20 | 12.0 µs ±50 %, 7/s | 24.0 µs"),
            "{summary}"
        );
        assert!(summary.contains("Medians of 3 rounds"), "{summary}");
    }
}
