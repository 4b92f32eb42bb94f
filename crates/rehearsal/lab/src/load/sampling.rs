//! Continuously samples the instances' announced addresses and this process's scheduling delay.

use super::plan::Client;
use crate::layout::Layout;
use bytes::Bytes;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval, sleep};
use twinsite_drill::http_client;
use twinsite_drill::measure::AnnouncedSample;

const ANNOUNCED_EVERY: Duration = Duration::from_millis(50);
const ANNOUNCED_TIMEOUT: Duration = Duration::from_millis(500);
const LAG_EVERY: Duration = Duration::from_millis(5);

pub(super) fn start(client: &Client, layout: &Layout) {
    let source = layout.operator();
    for instance in layout.instances.clone() {
        let this = client.clone();
        client.spawn(async move {
            let mut ticks = interval(ANNOUNCED_EVERY);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let at = Instant::now();
                let answer = http_client::get_once(
                    source,
                    instance.address,
                    "/announced",
                    ANNOUNCED_TIMEOUT,
                )
                .await;

                // An instance that is down correctly announces no address.
                if let Ok(answer) = answer {
                    let address = announced(&answer.body);
                    let sample = AnnouncedSample {
                        at,
                        instance: instance.name.clone(),
                        address,
                    };
                    this.recorder.announced(sample);
                }
            }
        });
    }

    let recorder = client.recorder.clone();
    client.spawn(async move {
        loop {
            let start = Instant::now();
            sleep(LAG_EVERY).await;
            recorder.lag(start.elapsed().saturating_sub(LAG_EVERY));
        }
    });
}

fn announced(body: &Bytes) -> Option<IpAddr> {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct AnnouncedBody {
        announced_ip: Option<IpAddr>,
    }
    serde_json::from_slice::<AnnouncedBody>(body)
        .ok()?
        .announced_ip
}
