//! The table and the plots of the scale benchmark.

use super::measure::ScaleRow;
use super::series::Series;
use crate::plot::{Chart, Line};
use clap::ValueEnum;
use std::fmt::Write;

/// A column: its title, its value, and the difference that two runs of one size can have.
struct Column(&'static str, fn(&ScaleRow) -> f64, f64);

const COLUMNS: [Column; 9] = [
    Column("apply, ms", |row| row.apply_ms, 20.0),
    Column("decide, ms", |row| row.decide_ms, 20.0),
    Column("takeover after a kill, ms", |row| row.killed_ms, 30.0),
    Column("first to last address, ms", |row| row.spread_ms, 30.0),
    Column("takeover after a freeze, ms", |row| row.frozen_ms, 200.0),
    Column("start, ms", |row| row.start_ms, 200.0),
    Column("idle CPU, %", |row| row.cpu_percent, 1.0),
    Column("memory, MB", |row| row.memory_mb, 2.0),
    Column("between sites, kB/s", |row| row.traffic_kb_per_second, 5.0),
];

/// Returns the figures that grow faster than the size, beyond the noise.
pub(super) fn excesses(rows: &[ScaleRow]) -> Vec<String> {
    let mut found = Vec::new();
    for (small, large) in
        rows.iter().zip(rows.iter().skip(1)).filter(|(small, large)| small.series == large.series)
    {
        let growth = large.size as f64 / small.size as f64;
        for Column(title, value, noise) in COLUMNS {
            let (from, to) = (value(small), value(large));
            // One address has no spread.
            if from > 0.0 && to > from * growth + noise {
                found.push(format!(
                    "{} to {} {}: {title}: {from:.0} to {to:.0}",
                    small.size,
                    large.size,
                    small.series.title()
                ));
            }
        }
    }
    found
}

pub(super) fn table(rows: &[ScaleRow]) -> String {
    let titles = COLUMNS.map(|column| column.0).join(" | ");
    let mut text = format!("| size | of | {titles} |\n|---:|---|{}\n", "---:|".repeat(COLUMNS.len()));
    for row in rows {
        let cells = COLUMNS.map(|Column(_, value, noise)| {
            if value(row) > 0.0 {
                format!("{:.*}", usize::from(noise < 5.0), value(row))
            } else {
                String::new()
            }
        });
        writeln!(text, "| {} | {} | {} |", row.size, row.series.title(), cells.join(" | ")).ok();
    }
    let sockets: Vec<_> = rows.iter().filter(|row| row.series == Series::Connections).collect();
    if let [few, .., many] = sockets[..] {
        let each = (many.memory_mb - few.memory_mb) / (many.size - few.size) as f64;
        let total = few.memory_mb + each * 100_000.0;
        writeln!(text, "\nA WebSocket takes {:.1} kB in the node, so 100,000 need about {total:.0} MB, and 200,000 descriptors.", each * 1e3).ok();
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
                points: rows.iter().map(|row| (row.size as f64, value(row))).collect(),
            }],
        };
        (!rows.is_empty()).then(|| [2, 6, 7, 8].iter().map(|column| chart(&COLUMNS[*column])).collect())
    };
    Series::value_variants().iter().filter_map(of_series).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(series: Series, size: usize, memory_mb: f64) -> ScaleRow {
        ScaleRow {
            series,
            size,
            apply_ms: 1.0,
            decide_ms: 1.0,
            killed_ms: 1.0,
            spread_ms: 0.0,
            frozen_ms: 1.0,
            start_ms: 1.0,
            cpu_percent: 1.0,
            memory_mb,
            traffic_kb_per_second: 1.0,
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
    fn the_memory_of_connections_is_extrapolated() {
        let text = table(&[row(Series::Connections, 0, 20.0), row(Series::Connections, 1_000, 25.0)]);
        assert!(text.contains("takes 5.0 kB in the node, so 100,000 need about 520 MB"), "{text}");
    }
}
