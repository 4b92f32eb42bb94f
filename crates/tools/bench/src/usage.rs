//! Memory, disk and descriptors of nodes over time.

use crate::accounting;
use crate::error::BenchError;
use crate::plot::{Chart, Line};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The resources of one node at one time.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Usage {
    /// Position on the time axis.
    pub(crate) at: f64,
    pub(crate) memory_mb: f64,
    pub(crate) disk_mb: f64,
    /// Number of descriptors, or of simulated tasks.
    pub(crate) handles: f64,
}

/// A resource: its title, its value, and the growth that is still noise.
struct Resource(&'static str, fn(&Usage) -> f64, f64);

impl Usage {
    /// Measures processes and their data directory.
    pub(crate) fn of(at: f64, processes: &BTreeSet<u32>, data: &Path) -> Self {
        let descriptors = processes
            .iter()
            .filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok())
            .flatten();
        Self {
            at,
            memory_mb: accounting::anonymous_memory(processes) as f64 / 1e6,
            disk_mb: allocated_bytes(data) as f64 / 1e6,
            handles: descriptors.count() as f64,
        }
    }
}

fn allocated_bytes(path: &Path) -> u64 {
    let within = fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| allocated_bytes(&entry.path()));
    path.metadata()
        .map_or(0, |metadata| metadata.blocks() * 512)
        + within.sum::<u64>()
}

/// The samples of each node, oldest first.
#[derive(Debug, Serialize)]
pub(crate) struct UsageHistory {
    /// Title of [`Usage::handles`].
    handles: &'static str,
    samples: BTreeMap<String, Vec<Usage>>,
}

/// Returns the means of the first and of the last quarter of the samples. A quarter spans several
/// snapshots.
fn ends(samples: &[Usage], value: fn(&Usage) -> f64) -> (f64, f64) {
    let count = samples.len().div_ceil(4);
    let mean = |part: &[Usage]| part.iter().map(value).sum::<f64>() / count as f64;
    (
        mean(&samples[..count]),
        mean(&samples[samples.len() - count..]),
    )
}

impl UsageHistory {
    pub(crate) const fn new(handles: &'static str) -> Self {
        Self {
            handles,
            samples: BTreeMap::new(),
        }
    }

    pub(crate) fn add(&mut self, node: &str, usage: Usage) {
        self.samples.entry(node.to_owned()).or_default().push(usage);
    }

    /// Returns the part from a position on the time axis.
    pub(crate) fn since(&self, at: f64) -> Self {
        let mut samples = self.samples.clone();
        for samples in samples.values_mut() {
            samples.retain(|usage| usage.at >= at);
        }
        Self { samples, ..*self }
    }

    fn resources(&self) -> [Resource; 3] {
        [
            Resource("memory, MB", |usage| usage.memory_mb, 1.0),
            Resource("disk, MB", |usage| usage.disk_mb, 1.0),
            Resource(self.handles, |usage| usage.handles, 10.0),
        ]
    }

    /// Fails if a resource ends more than a tenth, and the noise, above its start.
    pub(crate) fn check_flat(&self) -> Result<(), BenchError> {
        let mut grown = Vec::new();
        for (node, samples) in &self.samples {
            for Resource(title, value, noise) in self.resources() {
                let (first, last) = ends(samples, value);
                if last > first * 1.1 + noise {
                    grown.push(format!("{node}: {title}: {first:.1} to {last:.1}"));
                }
            }
        }

        if grown.is_empty() {
            Ok(())
        } else {
            Err(BenchError::Unexpected(format!(
                "resources have grown: {}",
                grown.join("; ")
            )))
        }
    }

    pub(crate) fn table(&self) -> String {
        let titles = self
            .resources()
            .map(|Resource(title, ..)| format!("{title}: start | end"))
            .join(" | ");
        let mut text = format!("| node | {titles} |\n|---|{}\n", "---:|".repeat(6));
        for (node, samples) in &self.samples {
            let cells = self
                .resources()
                .map(|Resource(_, value, _)| ends(samples, value));
            writeln!(
                text,
                "| {node} | {} |",
                cells
                    .map(|(first, last)| format!("{first:.1} | {last:.1}"))
                    .join(" | ")
            )
            .ok();
        }
        text
    }

    pub(crate) fn charts(&self, x_label: &str) -> Vec<Chart> {
        let chart = |Resource(title, value, _)| {
            let line = |(node, samples): (&String, &Vec<Usage>)| Line {
                name: node.clone(),
                points: samples
                    .iter()
                    .map(|usage| (usage.at, value(usage)))
                    .collect(),
            };
            Chart {
                title: title.to_owned(),
                x_label: x_label.to_owned(),
                lines: self.samples.iter().map(line).collect(),
            }
        };
        self.resources().map(chart).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_is_a_growth_and_a_sawtooth_is_not() {
        let mut history = UsageHistory::new("descriptors");
        for n in 0..100_u32 {
            let memory_mb = 20.0 + f64::from(n) / 10.0;
            let disk_mb = 10.0 + f64::from(n % 10);
            history.add(
                "gra-1",
                Usage {
                    at: n.into(),
                    memory_mb,
                    disk_mb,
                    handles: 50.0,
                },
            );
        }

        assert_eq!(
            history.check_flat().unwrap_err().to_string(),
            "resources have grown: gra-1: memory, MB: 21.2 to 28.7"
        );
        assert!(
            history
                .since(90.0)
                .table()
                .contains("| gra-1 | 29.1 | 29.8 |")
        );
    }
}
