//! Requests, errors and latency of the last 15 minutes, for the console's plots.

use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use twinsite_api::v1;
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_proxy::{Proxy, RequestTotals};

/// Length of one point. Points begin at its multiples, so that those of several nodes can be added.
const POINT_MS: u64 = 15_000;
const KEPT_MS: u64 = 15 * 60_000;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);
/// Number of routes, and of upstreams, in a response.
const SERIES_MAX: usize = 24;

/// The history of the routes, and that of the upstreams. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrafficHistory(Arc<Mutex<[History; 2]>>);

impl TrafficHistory {
    /// Samples the proxy's counters. Never returns.
    pub(crate) async fn record(self, proxy: Proxy) {
        loop {
            record_task_progress();
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let totals = proxy.request_totals();
            let now_ms = TokioRuntime::wall_now().0;
            for (history, totals) in self.0.lock().iter_mut().zip(totals) {
                history.add(totals, now_ms);
            }
        }
    }

    pub(crate) fn response(&self) -> v1::GetTrafficResponse {
        let [routes, upstreams] = self.0.lock().each_ref().map(History::busiest);
        v1::GetTrafficResponse {
            interval_ms: POINT_MS,
            routes,
            upstreams,
        }
    }
}

#[derive(Debug, Default)]
struct History {
    last: BTreeMap<String, RequestTotals>,
    /// Only intervals with requests have a point, so idle names take no memory.
    points: BTreeMap<String, VecDeque<v1::TrafficPoint>>,
}

impl History {
    /// Adds the growth since the last totals to the current point, and drops old points.
    fn add(&mut self, totals: BTreeMap<String, RequestTotals>, now_ms: u64) {
        let at_ms = now_ms - now_ms % POINT_MS;
        for (name, total) in &totals {
            // A name that was removed and added again counts from zero.
            let last = self
                .last
                .get(name)
                .copied()
                .filter(|last| last.requests <= total.requests)
                .unwrap_or_default();
            if total.requests == last.requests {
                continue;
            }

            let points = self.points.entry(name.clone()).or_default();
            let mut point = points
                .pop_back_if(|point| point.at_ms == at_ms)
                .unwrap_or_default();
            point.at_ms = at_ms;
            point.requests += total.requests - last.requests;
            point.errors += total.errors.saturating_sub(last.errors);
            point.duration_us += total.microseconds.saturating_sub(last.microseconds);
            points.push_back(point);
        }

        self.last = totals;
        self.points.retain(|_, points| {
            points.retain(|point| point.at_ms <= at_ms && point.at_ms + KEPT_MS > at_ms);
            !points.is_empty()
        });
    }

    fn busiest(&self) -> Vec<v1::TrafficSeries> {
        let mut all: Vec<_> = self.points.iter().collect();
        all.sort_by_cached_key(|(_, points)| {
            Reverse(points.iter().map(|point| point.requests).sum::<u64>())
        });
        let busiest = all.into_iter().take(SERIES_MAX);
        busiest
            .map(|(name, points)| v1::TrafficSeries {
                name: name.clone(),
                points: points.clone().into(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_hold_the_increase_for_fifteen_minutes() {
        let mut history = History::default();
        let mut add = |second: u64, requests, errors| {
            history.add(
                [(
                    "web".to_owned(),
                    RequestTotals {
                        requests,
                        errors,
                        microseconds: 0,
                    },
                )]
                .into(),
                second * 1_000,
            );

            let points = history
                .busiest()
                .into_iter()
                .flat_map(|series| series.points);
            points
                .map(|point| (point.at_ms / 1_000, point.requests, point.errors))
                .collect::<Vec<_>>()
        };

        add(1, 5, 0);
        assert_eq!(add(4, 9, 1), [(0, 9, 1)]);
        assert_eq!(add(47, 12, 1), [(0, 9, 1), (45, 3, 0)]);
        assert_eq!(
            add(901, 2, 2),
            [(45, 3, 0), (900, 2, 2)],
            "the counters began again"
        );
        assert_eq!(add(1_800, 2, 2), []);
    }
}
