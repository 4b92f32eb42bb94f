//! Alarms for a Redis that the operator or Sentinel manages. Only the endpoints observe it.

use super::servers::owner_contact;
use crate::evidence::view::View;
use crate::feedback::notice::Alarm;
use crate::report::{FaultKind, NodeReport};

/// Returns an alarm for each host whose endpoint cannot use the server. At the owner's host, that
/// is an outage.
pub(super) fn alarms(view: &View<'_>) -> Vec<Alarm> {
    let is_external = view.spec.redis.url.is_some() || view.spec.redis.sentinel.is_some();
    if !is_external {
        return Vec::new();
    }

    let owner = owner_contact(view).heard().map(|report| report.node);
    let alarm = |report: &NodeReport| {
        let why = if report.redis.endpoint_silent {
            "its Redis endpoint does not run; start `twinsite-redis-endpoint` there"
        } else if !report.redis.endpoint_waits {
            return None;
        } else if owner == Some(report.node) {
            return Some(Alarm::RedisMissing);
        } else {
            "its Redis endpoint reaches no primary; see `journalctl -u twinsite-redis-endpoint` there"
        };

        Some(Alarm::NodeDegraded {
            node: report.node,
            kind: FaultKind::RedisEndpoint,
            why: why.to_owned(),
        })
    };
    view.heard_reports().filter_map(alarm).collect()
}
