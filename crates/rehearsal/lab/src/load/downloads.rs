//! A client that fetches a large response from an upstream. It uses every part of the service's
//! path, so it also fails on a path that passes only small packets, and at an owner that reaches no
//! upstream.

use super::plan::Client;
use crate::layout::Layout;
use crate::meeting::LARGE_PATH;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval};
use twinsite_drill::http_client::{self as http, REQUEST_TIMEOUT};
use twinsite_drill::measure::downloads::Download;

/// Interval between downloads.
const EVERY: Duration = Duration::from_millis(200);
/// Numbers of the clients' addresses.
const SOURCES: Range<usize> = 15_980..15_988;

pub(super) fn start(client: &Client, layout: &Layout) {
    let sources: Vec<_> = SOURCES.map(|number| layout.client(number)).collect();
    let this = client.clone();
    client.spawn(async move {
        let mut ticks = interval(EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for source in sources.into_iter().cycle() {
            ticks.tick().await;
            let client = this.clone();
            this.spawn(async move {
                let began = Instant::now();
                let response =
                    http::get_once(source, client.floating, LARGE_PATH, REQUEST_TIMEOUT).await;
                client.recorder.download(Download {
                    began,
                    is_complete: response.is_ok(),
                });
            });
        }
    });
}
