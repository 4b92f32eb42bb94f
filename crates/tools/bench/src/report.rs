//! The results of all rounds, and their tables.

mod statistics;

use crate::cases::{CASES, Case, Workload};
use crate::proxies::ProxyKind;
use serde::Serialize;
use statistics::{PairedRatio, median};
use std::collections::BTreeMap;
use std::fmt;

const METHOD: &str = "\
- Times are processor time for each response, echoed message or connection. ± is half the range of the rounds.
- The proxies take turns on one processor, in shuffled slices of 100 ms. Clients and upstreams share the other, which often limits the rate.
- A ratio is the median over the pairs of slices, with its confidence interval of 95 %.
- User and system time are those of the threads that serve clients. A node's other threads count in its total too.
- twinsite serves a floating IP, so it checks its lease for each read and write.
- The floor is one `epoll` loop that only copies the bytes, with rustls for TLS.
";

/// The result of one proxy in one round.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ProxyMeasurement {
    /// CPU time per response, message or (for idle connections) handshake, in microseconds. It is
    /// the sum of the next three fields.
    pub(crate) cpu_us: f64,
    pub(crate) user_us: f64,
    pub(crate) system_us: f64,
    /// Time of a node's threads outside its proxy.
    pub(crate) other_threads_us: f64,
    pub(crate) clients_us: f64,
    pub(crate) upstreams_us: f64,
    /// Responses or messages per second.
    pub(crate) per_second: f64,
    /// Median latency, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) p50_us: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) p99_us: Option<u64>,
    /// Memory per connection, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) memory: Option<u64>,
    /// The compared figure of each slice, in order.
    pub(crate) slices: Vec<f64>,
}

impl fmt::Display for ProxyMeasurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} us of processor time", self.cpu_us)?;
        match self.memory {
            Some(bytes) => write!(f, ", {bytes} bytes for a connection")?,
            None => write!(f, ", {:.0} a second", self.per_second)?,
        }
        self.p99_us
            .map_or(Ok(()), |p99| write!(f, ", p99 {p99} us"))
    }
}

#[derive(Debug, Serialize)]
struct RoundResult {
    round: u32,
    #[serde(flatten)]
    measured: ProxyMeasurement,
}

/// All rounds: by case and proxy.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(crate) versions: Vec<String>,
    cases: BTreeMap<&'static str, BTreeMap<ProxyKind, Vec<RoundResult>>>,
    /// The ratio of twinsite to each other proxy.
    ratios: BTreeMap<&'static str, BTreeMap<ProxyKind, PairedRatio>>,
}

impl Report {
    pub(crate) fn note(
        &mut self,
        case: &'static str,
        proxy: ProxyKind,
        round: u32,
        measured: ProxyMeasurement,
    ) {
        let proxies = self.cases.entry(case).or_default();
        let rounds = proxies.entry(proxy).or_default();
        rounds.push(RoundResult { round, measured });

        let Some(ours) = proxies.get(&ProxyKind::Twinsite) else {
            return;
        };
        let ratios = proxies
            .iter()
            .filter(|(proxy, _)| **proxy != ProxyKind::Twinsite)
            .filter_map(|(proxy, theirs)| Some((*proxy, paired_ratio(ours, theirs)?)));
        self.ratios.insert(case, ratios.collect());
    }

    /// Formats the results as Markdown.
    pub(crate) fn tables(&self) -> String {
        format!(
            "{}\n{}\nVersions: {}.\n",
            self.comparison_table(),
            self.time_table(),
            self.versions.join(", ")
        )
    }

    fn comparison_table(&self) -> String {
        let mut columns = ProxyKind::ALL.to_vec();
        let mut references: Vec<(&str, &[ProxyKind])> = vec![
            ("to the best peer", &ProxyKind::PEERS),
            ("to the floor", &[ProxyKind::Floor]),
        ];
        let mut measured = self.cases.values().flat_map(BTreeMap::keys);
        if measured.any(|proxy| *proxy == ProxyKind::Baseline) {
            references.push(("to the baseline", &[ProxyKind::Baseline]));
        } else {
            columns.retain(|proxy| *proxy != ProxyKind::Baseline);
        }

        let mut titles: Vec<_> = references.iter().map(|(title, _)| *title).collect();
        titles.extend(columns.iter().map(|proxy| proxy.name()));
        let alignments = "---:|".repeat(titles.len());
        let mut text = format!("| what | {} |\n|---|{alignments}\n", titles.join(" | "));

        for case in CASES {
            let Some(proxies) = self.cases.get(case.name) else {
                continue;
            };

            let ratios = references
                .iter()
                .map(|(_, others)| self.ratio_to_best(case, others));
            let figures = columns.iter().map(|proxy| cell(case, proxies.get(proxy)?));
            let cells: Vec<_> = ratios
                .chain(figures)
                .map(Option::unwrap_or_default)
                .collect();
            text += &format!("| {} | {} |\n", case.says, cells.join(" | "));
        }
        text
    }

    fn ratio_to_best(&self, case: Case, others: &[ProxyKind]) -> Option<String> {
        let ratios = self.ratios.get(case.name)?;
        others
            .iter()
            .filter_map(|proxy| ratios.get(proxy))
            .max_by(|a, b| a.median.total_cmp(&b.median))
            .map(PairedRatio::to_string)
    }

    /// Shows where the processor time goes, in the cases that compare it.
    fn time_table(&self) -> String {
        let parts: [fn(&ProxyMeasurement) -> f64; 5] = [
            |it| it.user_us,
            |it| it.system_us,
            |it| it.other_threads_us,
            |it| it.clients_us,
            |it| it.upstreams_us,
        ];
        let mut text = "| µs for | proxy | user | system | other threads | clients | upstreams |\n\
             |---|---|---:|---:|---:|---:|---:|\n"
            .to_owned();

        for case in CASES {
            if matches!(case.what, Workload::Half(_) | Workload::Idle { .. }) {
                continue;
            }

            for (proxy, rounds) in self.cases.get(case.name).into_iter().flatten() {
                let cells = parts.map(|part| {
                    let time = median(rounds.iter().map(|it| part(&it.measured)));
                    format!("{:.1}", time.unwrap_or_default())
                });
                text += &format!("| {} | {proxy} | {} |\n", case.says, cells.join(" | "));
            }
        }
        text
    }

    /// Formats the tables with their method.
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
             Medians of {rounds} rounds on {machine}; by `{command}`.\n\n\
             {METHOD}",
            self.tables()
        )
    }
}

/// Pairs the slices of the same turn, in the rounds that both proxies have completed.
fn paired_ratio(ours: &[RoundResult], theirs: &[RoundResult]) -> Option<PairedRatio> {
    let rounds = ours.iter().filter_map(|our| {
        let their = theirs.iter().find(|their| their.round == our.round)?;
        Some(our.measured.slices.iter().zip(&their.measured.slices))
    });
    PairedRatio::of(rounds.flatten().map(|(our, their)| our / their))
}

/// Formats the median of the rounds, with half their range and the rate.
fn cell(case: Case, rounds: &[RoundResult]) -> Option<String> {
    let figures = || rounds.iter().filter_map(|it| figure(case, &it.measured));
    let middle = median(figures())?;
    let range = figures().reduce(f64::max)? - figures().reduce(f64::min)?;
    let percent = 100.0 * range / 2.0 / middle;
    let mut text = format!("{} ±{percent:.0} %", in_its_unit(case, middle));

    let rate = median(rounds.iter().map(|it| it.measured.per_second))?;
    if rate > 0.0 {
        text += &format!(", {rate:.0}/s");
    }
    Some(text)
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

    fn measured(slices: &[f64]) -> ProxyMeasurement {
        ProxyMeasurement {
            cpu_us: slices[0],
            per_second: 7.0,
            slices: slices.to_vec(),
            ..ProxyMeasurement::default()
        }
    }

    #[test]
    fn twinsite_is_compared_with_the_best_peer_and_with_the_floor() {
        let mut report = Report::default();
        for (peer, times) in [
            (ProxyKind::Twinsite, [9.0, 21.0, 12.0]),
            (ProxyKind::Nginx, [24.0, 25.0, 1.0]),
            (ProxyKind::Caddy, [99.0; 3]),
            (ProxyKind::Floor, [10.0; 3]),
        ] {
            for (round, time) in (1..).zip(times) {
                report.note("small", peer, round, measured(&[time]));
            }
        }

        let summary = report.summary("bench", "2 cores");
        assert!(
            summary.contains("| small request | 0.840 | 1.200 | 12.0 µs ±50 %, 7/s | 24.0 µs"),
            "{summary}"
        );
        assert!(summary.contains("Medians of 3 rounds"), "{summary}");
    }

    #[test]
    fn slow_phases_and_a_failed_round_leave_the_ratio() {
        let theirs = [10.0, 30.0, 11.0, 50.0, 12.0, 20.0];
        let ours = theirs.map(|time| time * 0.97);

        let mut report = Report::default();
        report.note("small", ProxyKind::Twinsite, 1, measured(&[99.0; 6]));
        report.note("small", ProxyKind::Twinsite, 2, measured(&ours));
        report.note("small", ProxyKind::Baseline, 2, measured(&theirs));

        let tables = report.tables();
        assert!(
            tables.contains("|  |  | 0.970 (0.970 to 0.970) |"),
            "{tables}"
        );

        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["cases"]["small"]["twinsite"][0]["cpu_us"], 99.0);
        assert_eq!(json["ratios"]["small"]["baseline"]["pairs"], 6);
    }
}
