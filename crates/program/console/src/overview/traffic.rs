//! Requests, errors and latency of the routes and upstreams, summed over all nodes.

use serde::Serialize;
use std::collections::BTreeMap;
use twinsite_api::v1;

/// Number of points in a plot.
const POINTS: usize = 60;

/// The last 15 minutes of one route or upstream.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct TrafficRow {
    pub name: String,
    pub requests: u64,
    pub errors: u64,
    /// Mean duration of a request.
    pub latency_ms: f64,
    /// The same for each interval, the oldest first.
    pub points: Vec<TrafficPoint>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub(crate) struct TrafficPoint {
    pub requests: u64,
    pub errors: u64,
    pub duration_us: u64,
}

/// The rows of the routes, and those of the upstreams.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Traffic {
    pub routes: Vec<TrafficRow>,
    pub upstreams: Vec<TrafficRow>,
}

impl Traffic {
    pub(super) fn of<'a>(
        nodes: impl Iterator<Item = &'a v1::GetTrafficResponse> + Clone,
        now_ms: u64,
    ) -> Self {
        let interval_ms = nodes
            .clone()
            .map(|node| node.interval_ms)
            .max()
            .unwrap_or(1)
            .max(1);
        Self {
            routes: rows(
                nodes.clone().flat_map(|node| &node.routes),
                interval_ms,
                now_ms,
            ),
            upstreams: rows(nodes.flat_map(|node| &node.upstreams), interval_ms, now_ms),
        }
    }
}

fn rows<'a>(
    series: impl Iterator<Item = &'a v1::TrafficSeries>,
    interval_ms: u64,
    now_ms: u64,
) -> Vec<TrafficRow> {
    let mut by_name = BTreeMap::new();
    for series in series {
        let points = by_name
            .entry(&series.name)
            .or_insert([TrafficPoint::default(); POINTS]);
        for point in &series.points {
            // A node's clock may be ahead of this host's.
            let age =
                usize::try_from((now_ms / interval_ms).saturating_sub(point.at_ms / interval_ms));
            let Some(sum) = age.ok().and_then(|age| points.iter_mut().nth_back(age)) else {
                continue;
            };
            sum.requests += point.requests;
            sum.errors += point.errors;
            sum.duration_us += point.duration_us;
        }
    }

    let row = |(name, points): (&String, [TrafficPoint; POINTS])| {
        let sum = |of: fn(&TrafficPoint) -> u64| points.iter().map(of).sum::<u64>();
        let requests = sum(|it| it.requests);
        let errors = sum(|it| it.errors);
        let latency_ms = f64::from(
            u32::try_from(sum(|it| it.duration_us).checked_div(requests)?).unwrap_or(u32::MAX),
        ) / 1e3;
        Some(TrafficRow {
            name: name.clone(),
            requests,
            errors,
            latency_ms,
            points: points.into(),
        })
    };
    by_name.into_iter().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_points_of_all_nodes_are_added_by_their_time() {
        let node = |at_ms, errors| {
            let points = vec![v1::TrafficPoint {
                at_ms,
                requests: 10,
                errors,
                duration_us: 25_000,
            }];
            let routes = vec![v1::TrafficSeries {
                name: "all".into(),
                points,
            }];
            v1::GetTrafficResponse {
                interval_ms: 15_000,
                routes,
                upstreams: Vec::new(),
            }
        };

        let nodes = [
            node(900_000, 0),
            node(900_000, 3),
            node(885_000, 0),
            node(0, 9),
        ];
        let [row] = &Traffic::of(nodes.iter(), 905_000).routes[..] else {
            panic!("not one row")
        };

        assert_eq!((row.requests, row.errors, row.latency_ms), (30, 3, 2.5));
        assert_eq!(
            row.points[57..]
                .iter()
                .map(|point| point.requests)
                .collect::<Vec<_>>(),
            [0, 10, 20]
        );
    }
}
