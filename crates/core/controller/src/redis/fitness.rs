//! The test of fitness for every successor of the primary Redis.
//!
//! An unfit server would be an impaired primary. It never replaces a primary that still runs. It
//! does replace one that is gone, as the last resort, because it still serves some commands.

use super::servers::{owner_access, owner_contact, server, servers};
use crate::evidence::view::View;
use crate::report::redis_faults::{BUSY, DISK_FAILS};
use crate::report::{REDIS_SILENCE_MAX, RedisAccess, RedisRole, RedisServerView};
use std::time::Duration;
use twinsite_model::{DisabledRule, NodeId, RedisPrimary};

/// Silence that a replica may report about an idle primary: the interval of the pings, rounded up.
const IDLE_SILENCE_MAX: Duration = Duration::from_secs(2);

/// Returns the fault that makes a server unfit, whichever node is the owner. Memory does not count,
/// because all servers hold the same data.
pub(super) fn server_fault(server: RedisServerView) -> Option<&'static str> {
    if server.condition.disk_failing.is_some() {
        return Some(DISK_FAILS);
    }
    server.is_busy().then_some(BUSY)
}

/// Returns the fault that makes a server unfit now.
pub(super) fn fault(
    view: &View<'_>,
    node: NodeId,
    server: RedisServerView,
) -> Option<&'static str> {
    let is_unreached = matches!(owner_access(view, node), Some(RedisAccess::Failed { .. }));
    server_fault(server).or(is_unreached.then_some("the owner's host does not reach it"))
}

pub(super) fn is_fit(view: &View<'_>, node: NodeId, server: RedisServerView) -> bool {
    let is_fit = fault(view, node, server).is_none();
    DisabledRule::RedisSuccessorUnchecked.hook(is_fit, true)
}

/// Whether other hosts show that the primary still runs, although its node reports no server.
pub(super) fn runs_unobserved(view: &View<'_>, primary: &RedisPrimary) -> bool {
    if server(view, primary.node).is_some() {
        return false;
    }

    let silence_max = REDIS_SILENCE_MAX + IDLE_SILENCE_MAX;
    let has_replica = servers(view).any(|(_, server)| {
        server.part == RedisRole::Replica { linked: true }
            && server.silence.is_some_and(|silence| silence <= silence_max)
    });
    has_replica || serves_without_node(view, primary)
}

/// Whether the owner's host uses the primary, whose own node is not heard.
pub(super) fn serves_without_node(view: &View<'_>, primary: &RedisPrimary) -> bool {
    let owner = owner_contact(view).heard().map(|report| &report.redis);
    !view.contact(primary.node).is_heard()
        && owner_access(view, primary.node) == Some(RedisAccess::Reached)
        && owner.is_some_and(|owner| !owner.endpoint_waits && !owner.endpoint_silent)
}
