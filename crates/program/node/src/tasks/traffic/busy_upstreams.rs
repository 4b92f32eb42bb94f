//! Tells a busy upstream from a dead one. Neither accepts a probe, but the open connections of a
//! busy one still acknowledge packets.
//!
//! The proxy closes the tunnels to an unhealthy upstream that is gone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use twinsite_health::{HealthStatuses, UpstreamProbes};
use twinsite_model::UpstreamName;
use twinsite_model::state::shared_map::changed_keys;
use twinsite_proxy::Proxy;

/// An acknowledgement younger than this is evidence enough, so no further connection is read.
const FRESH_ACK_AGE: Duration = Duration::from_secs(1);

/// The upstreams whose probes cannot connect.
#[derive(Default)]
pub(super) struct Doubts {
    upstreams: BTreeSet<UpstreamName>,
    reading: Option<JoinHandle<()>>,
}

impl Doubts {
    /// Doubts the upstreams whose new probe results may mean that they are busy, and ends the other
    /// doubts.
    pub(super) fn update(&mut self, proxy: &Proxy, before: &HealthStatuses, now: &HealthStatuses) {
        for name in changed_keys(before, now) {
            if now.get(name).is_some_and(|status| status.may_be_busy) {
                self.upstreams.insert(name.clone());
            } else if self.upstreams.remove(name) {
                proxy.doubt_upstream(name, false);
            }
        }
    }

    /// Reads when the connections of the doubted upstreams last acknowledged a packet, and tells
    /// the probes. One reading at a time runs in the background.
    ///
    /// After a recent acknowledgement, a probe that cannot connect counts the upstream as late
    /// instead of gone. That evidence expires, so the caller repeats this call after each `update`.
    pub(super) fn read_acknowledgements(&mut self, proxy: &Proxy, probes: &Arc<UpstreamProbes>) {
        // A doubt makes the upstream's open connections send keep-alives, which a living host
        // acknowledges. `doubt_upstream` returns a few of those connections.
        let watched = self
            .upstreams
            .iter()
            .map(|name| (name.clone(), proxy.doubt_upstream(name, true)));
        let watched: Vec<_> = watched
            .filter(|(_, connections)| !connections.is_empty())
            .collect();
        let is_reading = self
            .reading
            .as_ref()
            .is_some_and(|reading| !reading.is_finished());
        if watched.is_empty() || is_reading {
            return;
        }

        let probes = Arc::clone(probes);
        self.reading = Some(tokio::task::spawn_blocking(move || {
            for (name, connections) in watched {
                // Without the kernel's answer there is no evidence, as for a closed connection.
                let age = |(local, peer)| {
                    twinsite_floating_ip::last_ack_age(local, peer)
                        .ok()
                        .flatten()
                };
                for age in connections.into_iter().filter_map(age) {
                    probes.record_acknowledgement(&name, age);
                    if age < FRESH_ACK_AGE {
                        break;
                    }
                }
            }
        }));
    }
}
