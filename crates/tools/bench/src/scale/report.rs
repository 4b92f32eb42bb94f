//! The table and the plots of the scale benchmark.

use self::Bound::{Fixed, Linear};
use super::measure::ScaleRow;
use super::series::Series;
use crate::plot::{Chart, Line};
use clap::ValueEnum;
use std::fmt::Write;

/// A column: its title, its value, and its bound.
struct Column(&'static str, fn(&ScaleRow) -> Option<f64>, Bound);

#[derive(Clone, Copy)]
enum Bound {
    /// The value grows at most like the size, plus this difference that two runs of one size can
    /// have.
    Linear(f64),
    /// The value is at most this at any size.
    Fixed(f64),
}

const COLUMNS: [Column; 10] = [
    Column("apply, ms", |row| row.apply_ms, Linear(20.0)),
    Column("decide, ms", |row| row.decide_ms, Linear(20.0)),
    Column(
        "takeover after a kill, ms",
        |row| Some(row.killed_ms),
        Linear(30.0),
    ),
    // The clients try each of 100 addresses every 40 ms.
    Column(
        "first to last address, ms",
        |row| row.spread_ms,
        Linear(40.0),
    ),
    Column("its maximum, ms", |row| row.spread_max_ms, Fixed(300.0)),
    Column(
        "takeover after a freeze, ms",
        |row| row.frozen_ms,
        Linear(200.0),
    ),
    Column("start, ms", |row| Some(row.start_ms), Linear(200.0)),
    Column("idle CPU, %", |row| Some(row.cpu_percent), Linear(1.0)),
    Column("memory, MB", |row| Some(row.memory_mb), Linear(2.0)),
    Column(
        "between sites, kB/s",
        |row| row.traffic_kb_per_second,
        Linear(5.0),
    ),
];

/// Returns the figures that exceed their bounds.
pub(super) fn excesses(rows: &[ScaleRow]) -> Vec<String> {
    let excess = |at: usize, Column(title, value, bound): &Column| {
        let row = &rows[at];
        let to = value(&rows[at])?;
        let size = row.size;
        let of = row.series.title();
        match *bound {
            Fixed(limit) => {
                (to > limit).then(|| format!("{size} {of}: {title}: {to:.0}, above {limit}"))
            }
            Linear(noise) => {
                let small = rows[..at]
                    .last()
                    .filter(|small| small.series == row.series)?;
                let from = value(small)?;
                (to > from * size as f64 / small.size as f64 + noise).then(|| {
                    format!(
                        "{} to {size} {of}: {title}: {from:.0} to {to:.0}",
                        small.size
                    )
                })
            }
        }
    };

    (0..rows.len())
        .flat_map(|at| COLUMNS.iter().filter_map(move |column| excess(at, column)))
        .collect()
}

pub(super) fn table(rows: &[ScaleRow]) -> String {
    let titles = COLUMNS.map(|column| column.0).join(" | ");
    let mut text = format!(
        "| size | of | {titles} |\n|---:|---|{}\n",
        "---:|".repeat(COLUMNS.len())
    );

    for row in rows {
        let cells = COLUMNS.map(|Column(_, value, bound)| {
            let decimals = usize::from(matches!(bound, Linear(..5.0)));
            value(row)
                .map(|value| format!("{value:.decimals$}"))
                .unwrap_or_default()
        });
        writeln!(
            text,
            "| {} | {} | {} |",
            row.size,
            row.series.title(),
            cells.join(" | ")
        )
        .ok();
    }

    let sockets: Vec<_> = rows
        .iter()
        .filter(|row| row.series == Series::Connections)
        .collect();

    if let [few, .., many] = sockets[..] {
        let each = (many.memory_mb - few.memory_mb) / (many.size - few.size) as f64;
        let total = few.memory_mb + each * 100_000.0;
        writeln!(
            text,
            "\n\
             A WebSocket without TLS adds {:.1} kB to the node in this series. At that rate, \
             100,000 need about {total:.0} MB, and 200,000 descriptors.",
            each * 1e3
        )
        .ok();
    }

    text
}

/// Returns one row of charts for each series.
pub(super) fn charts(rows: &[ScaleRow]) -> Vec<Vec<Chart>> {
    let of_series = |series: &Series| {
        let rows: Vec<_> = rows.iter().filter(|row| row.series == *series).collect();
        let chart = |Column(title, value, _): &Column| Chart {
            title: (*title).to_owned(),
            x_label: series.title().to_owned(),
            lines: vec![Line {
                name: String::new(),
                points: rows
                    .iter()
                    .filter_map(|row| Some((row.size as f64, value(row)?)))
                    .collect(),
            }],
        };

        (!rows.is_empty()).then(|| {
            [2, 7, 8, 9]
                .iter()
                .map(|column| chart(&COLUMNS[*column]))
                .collect()
        })
    };

    Series::value_variants()
        .iter()
        .filter_map(of_series)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(series: Series, size: usize, memory_mb: f64) -> ScaleRow {
        ScaleRow {
            series,
            size,
            apply_ms: None,
            decide_ms: None,
            killed_ms: 1.0,
            spread_ms: None,
            spread_max_ms: None,
            frozen_ms: None,
            start_ms: 1.0,
            cpu_percent: 1.0,
            memory_mb,
            traffic_kb_per_second: None,
        }
    }

    #[test]
    fn only_growth_beyond_the_size_is_an_excess() {
        let rows = [
            (Series::Routes, 10, 10.0),
            (Series::Routes, 20, 21.0),
            (Series::Routes, 40, 60.0),
            (Series::Rooms, 41, 900.0),
        ];
        let rows = rows.map(|(series, size, memory)| row(series, size, memory));
        assert_eq!(excesses(&rows), ["20 to 40 routes: memory, MB: 21 to 60"]);
    }

    #[test]
    fn the_longest_spread_has_a_fixed_limit() {
        let with = |spread| {
            [ScaleRow {
                spread_max_ms: Some(spread),
                ..row(Series::FloatingIps, 100, 1.0)
            }]
        };
        assert!(excesses(&with(300.0)).is_empty());
        assert_eq!(
            excesses(&with(301.0)),
            ["100 floating IPs on loopback: its maximum, ms: 301, above 300"]
        );
    }

    #[test]
    fn the_memory_of_connections_is_extrapolated() {
        let text = table(&[
            row(Series::Connections, 0, 20.0),
            row(Series::Connections, 1_000, 25.0),
        ]);
        assert!(
            text.contains(
                "adds 5.0 kB to the node in this series. At that rate, 100,000 need about 520 MB"
            ),
            "{text}"
        );
    }
}
