//! Request statistics by route and by upstream. Each core has its own counters, which are summed
//! when read.
//!
//! A core writes only its own counters, so counting is a plain addition and no cache line moves
//! between cores.

use super::metrics_page::MetricsPage;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the duration buckets, in microseconds. One extra bucket holds longer durations.
const BUCKETS: [u64; 12] = [
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 2_500_000,
    10_000_000,
];
/// The bucket bounds as Prometheus labels, in seconds.
const BUCKET_NAMES: [&str; BUCKETS.len() + 1] = [
    "0.0005", "0.001", "0.0025", "0.005", "0.01", "0.025", "0.05", "0.1", "0.25", "1", "2.5", "10",
    "+Inf",
];
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// One core's counters.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Slot {
    answers: [AtomicU64; CLASSES.len()],
    durations: [AtomicU64; BUCKETS.len() + 1],
    microseconds: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
}

/// Adds to a counter that only one thread changes.
fn add(number: &AtomicU64, more: u64) {
    number.store(
        number.load(Ordering::Relaxed).wrapping_add(more),
        Ordering::Relaxed,
    );
}

/// The statistics of one route or upstream.
#[derive(Debug)]
pub(crate) struct RequestStats {
    cores: Box<[Slot]>,
}

/// The measurements of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestSample {
    /// The response status.
    pub(crate) status: u16,
    /// Time from the request head to the last response byte. For an upstream, to the response head.
    pub(crate) duration: Duration,
    /// Size of the request body.
    pub(crate) bytes_in: u64,
    /// Size of the response body.
    pub(crate) bytes_out: u64,
}

impl RequestStats {
    pub(crate) fn new(cores: usize) -> Self {
        Self {
            cores: (0..cores).map(|_| Slot::default()).collect(),
        }
    }

    /// Counts a request. Only the core with this number may call this.
    pub(crate) fn count(&self, core: usize, counts: RequestSample) {
        let Some(slot) = self.cores.get(core) else {
            return;
        };

        // No response means that the client left or the lease ended.
        let status = if counts.status == 0 {
            499
        } else {
            counts.status
        };
        let class = usize::from(status / 100).clamp(1, CLASSES.len()) - 1;
        add(&slot.answers[class], 1);

        let microseconds = u64::try_from(counts.duration.as_micros()).unwrap_or(u64::MAX);
        add(
            &slot.durations[BUCKETS.partition_point(|end| *end < microseconds)],
            1,
        );
        add(&slot.microseconds, microseconds);
        add(&slot.bytes_in, counts.bytes_in);
        add(&slot.bytes_out, counts.bytes_out);
    }

    /// Counts the bytes of a TCP route's connection. Only the core with this number may call this.
    pub(crate) fn count_bytes(&self, core: usize, bytes_in: u64, bytes_out: u64) {
        let Some(slot) = self.cores.get(core) else {
            return;
        };
        add(&slot.bytes_in, bytes_in);
        add(&slot.bytes_out, bytes_out);
    }

    fn sum(&self, of: impl Fn(&Slot) -> &AtomicU64) -> u64 {
        self.cores
            .iter()
            .map(|slot| of(slot).load(Ordering::Relaxed))
            .fold(0, u64::wrapping_add)
    }

    /// Returns the response counts by status class.
    fn answers(&self) -> [u64; CLASSES.len()] {
        std::array::from_fn(|class| self.sum(|slot| &slot.answers[class]))
    }

    /// Returns the cumulative count of each duration bucket.
    fn durations(&self) -> [u64; BUCKETS.len() + 1] {
        let mut sum = 0;
        std::array::from_fn(|bucket| {
            sum += self.sum(|slot| &slot.durations[bucket]);
            sum
        })
    }
}

/// Sums of all requests of a route or an upstream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestTotals {
    pub requests: u64,
    /// Responses with a status of 500 or more.
    pub errors: u64,
    pub microseconds: u64,
}

/// The statistics of all routes or all upstreams, by name. They outlive routing tables, so a change
/// of configuration resets no counter.
#[derive(Debug, Default)]
pub(crate) struct StatsRegistry(Mutex<BTreeMap<String, Arc<RequestStats>>>);

impl StatsRegistry {
    /// Returns the statistics for a name, creating them if needed.
    pub(crate) fn of(&self, name: &str, cores: usize) -> Arc<RequestStats> {
        let mut all = self.all();
        let stats = all
            .entry(name.to_owned())
            .or_insert_with(|| Arc::new(RequestStats::new(cores)));
        Arc::clone(stats)
    }

    /// Drops the statistics of names that no longer exist, so that frequent renaming does not leak
    /// memory.
    pub(crate) fn keep(&self, exists: impl Fn(&str) -> bool) {
        self.all().retain(|name, _| exists(name));
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Arc<RequestStats>>> {
        self.0.lock()
    }

    pub(crate) fn totals(&self) -> BTreeMap<String, RequestTotals> {
        let totals = |stats: &RequestStats| {
            let classes @ [.., errors] = stats.answers();
            RequestTotals {
                requests: classes.iter().sum(),
                errors,
                microseconds: stats.sum(|slot| &slot.microseconds),
            }
        };
        self.all()
            .clone()
            .into_iter()
            .map(|(name, stats)| (name, totals(&stats)))
            .collect()
    }

    /// Appends the response counts, the duration histogram and, for routes, the body sizes to a
    /// page in the Prometheus text format.
    ///
    /// `kind` is `route` or `upstream`.
    pub(crate) fn render(&self, kind: &str, page: &mut MetricsPage) {
        // The copy shares the counters, and frees the lock before the page is formatted.
        let all = self.all().clone();
        let name = format!("twinsite_{kind}_answers_total");
        page.begin(&name, "counter");
        for (label, stats) in &all {
            for (class, count) in CLASSES.iter().zip(stats.answers()) {
                page.line(&name, &[(kind, label), ("class", class)], count);
            }
        }

        let name = format!("twinsite_{kind}_seconds");
        page.begin(&name, "histogram");
        for (label, stats) in &all {
            let counts = stats.durations();
            for (end, count) in BUCKET_NAMES.iter().zip(counts) {
                page.line(
                    &format!("{name}_bucket"),
                    &[(kind, label), ("le", end)],
                    count,
                );
            }

            let sum = Duration::from_micros(stats.sum(|slot| &slot.microseconds)).as_secs_f64();
            page.line(&format!("{name}_sum"), &[(kind, label)], sum);

            // The buckets are cumulative, so the last one has the total.
            page.line(
                &format!("{name}_count"),
                &[(kind, label)],
                counts[BUCKETS.len()],
            );
        }

        if kind == "upstream" {
            return; // bodies are counted once, with their route
        }

        let name = format!("twinsite_{kind}_bytes_total");
        page.begin(&name, "counter");
        for (label, stats) in &all {
            page.line(
                &name,
                &[(kind, label), ("direction", &"in")],
                stats.sum(|slot| &slot.bytes_in),
            );
            page.line(
                &name,
                &[(kind, label), ("direction", &"out")],
                stats.sum(|slot| &slot.bytes_out),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn took(milliseconds: u64, status: u16) -> RequestSample {
        RequestSample {
            status,
            duration: Duration::from_millis(milliseconds),
            bytes_in: 1,
            bytes_out: 10,
        }
    }

    #[test]
    fn the_counters_of_all_cores_are_summed() {
        let tallies = StatsRegistry::default();
        let stats = tallies.of("web", 2);
        stats.count(0, took(0, 200));
        stats.count(1, took(1, 204));
        stats.count(1, took(7, 503));
        stats.count(0, took(60_000, 101));
        stats.count(9, took(0, 200)); // there is no such core
        assert!(Arc::ptr_eq(&stats, &tallies.of("web", 2)));

        tallies.of("gone", 2);
        tallies.keep(|name| name == "web");
        let mut page = MetricsPage::default();
        tallies.render("route", &mut page);

        let text = page.text();
        for line in [
            "# TYPE twinsite_route_seconds histogram",
            "twinsite_route_answers_total{route=\"web\",class=\"1xx\"} 1",
            "twinsite_route_answers_total{route=\"web\",class=\"2xx\"} 2",
            "twinsite_route_answers_total{route=\"web\",class=\"5xx\"} 1",
            "twinsite_route_seconds_bucket{route=\"web\",le=\"0.0005\"} 1",
            "twinsite_route_seconds_bucket{route=\"web\",le=\"0.001\"} 2",
            "twinsite_route_seconds_bucket{route=\"web\",le=\"0.01\"} 3",
            "twinsite_route_seconds_bucket{route=\"web\",le=\"10\"} 3",
            "twinsite_route_seconds_bucket{route=\"web\",le=\"+Inf\"} 4",
            "twinsite_route_seconds_sum{route=\"web\"} 60.008",
            "twinsite_route_seconds_count{route=\"web\"} 4",
            "twinsite_route_bytes_total{route=\"web\",direction=\"in\"} 4",
            "twinsite_route_bytes_total{route=\"web\",direction=\"out\"} 40",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
        assert!(!text.contains("gone"), "{text}");
    }
}
