//! Predicts whether the managed Redis would survive the loss of a host.

use crate::evidence::view::View;
use crate::report::redis_faults::access_fault;
use crate::report::{RedisAccess, RedisServerView, RedisView};
use twinsite_model::spec::NodeSpec;
use twinsite_model::{ClusterSpec, NodeId};

const NOT_IN_STEP: &str =
    "it is not in step with the primary; see `journalctl -u redis-server@twinsite` on its host";

/// Returns why the managed Redis would be unusable if this node's host were lost.
pub(crate) fn obstacle_after_loss_of(view: &View<'_>, node: NodeId) -> Option<String> {
    if !super::is_managed(view) {
        return None;
    }

    let seen = |node| Some(&view.contact(node).heard()?.redis);
    let last = view.state.redis.primary.as_ref();
    let is_good = |server| last.is_some_and(|last| super::copies::is_good(view, last, server));
    obstacle(view.spec, node, seen, is_good)
}

/// Returns `None` if a server could be the primary without the host of `lost`. Otherwise tells the
/// operator the first surviving server's fault, or that no server survives.
///
/// `is_good` tells whether a server lacks at most the primary's most recent writes.
fn obstacle<'r>(
    spec: &ClusterSpec,
    lost: NodeId,
    seen: impl Fn(NodeId) -> Option<&'r RedisView>,
    is_good: impl Fn((NodeId, RedisServerView)) -> bool,
) -> Option<String> {
    let survivors = || spec.nodes.iter().filter(|node| node.id != lost);
    let fault = |node: &NodeSpec| {
        let Some(own) = seen(node.id) else {
            return Some("its node does not report".to_owned());
        };
        let Some(server) = own.server else {
            return Some(
                own.server_error
                    .as_deref()
                    .unwrap_or("it does not respond")
                    .to_owned(),
            );
        };

        if let Some(fault) = super::fitness::server_fault(server) {
            return Some(fault.to_owned());
        }

        // One surviving host that reaches the server is enough, and the alarm `RedisImpaired` names
        // the others. A host that has not probed the server does not count.
        let probes =
            survivors().filter_map(|host| Some((host, *seen(host.id)?.access.get(&node.id)?)));
        first_if_all(probes.map(|(host, access)| match access {
            RedisAccess::Reached => None,
            RedisAccess::Failed { cause, .. } => Some(access_fault(host.name.as_str(), cause)),
        }))
        .or_else(|| (!is_good((node.id, server))).then(|| NOT_IN_STEP.to_owned()))
    };

    let mut servers = survivors()
        .filter(|node| spec.redis_server(node.id).is_some())
        .peekable();
    if servers.peek().is_none() {
        return Some(
            "no other host has a Redis; add a [[redis.server]] at another site".to_owned(),
        );
    }

    first_if_all(servers.map(|node| {
        Some(format!(
            "the Redis beside {} cannot take over: {}",
            node.name,
            fault(node)?
        ))
    }))
}

/// Returns the first fault if every item has one.
fn first_if_all(faults: impl Iterator<Item = Option<String>>) -> Option<String> {
    faults.collect::<Option<Vec<_>>>()?.into_iter().next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{RedisAccessFailure, RedisCondition, RedisRole};
    use std::collections::BTreeMap;
    use std::time::Duration;
    use twinsite_model::RedisIncarnation;
    use twinsite_model::spec::{RedisServerSpec, from_toml};

    const OWNER: NodeId = NodeId(1);
    const STANDBY: NodeId = NodeId(3);

    /// Returns the obstacle to losing the first of two hosts with a server, after `change` of the
    /// second one's report.
    fn after(servers: &[NodeId], change: impl FnOnce(&mut RedisView)) -> Option<String> {
        let mut spec =
            from_toml(include_str!("../../../../../deploy/example/cluster.toml")).unwrap();
        let address = ([10, 0, 0, 1], 6_380).into();
        let names = servers
            .iter()
            .map(|node| spec.node(*node).unwrap().name.clone());
        spec.redis.servers = names
            .map(|node| RedisServerSpec { node, address })
            .collect();

        let server = RedisServerView {
            incarnation: RedisIncarnation(1),
            part: RedisRole::Replica { linked: false },
            offset: 0,
            keys: 0,
            age: Duration::ZERO,
            silence: None,
            condition: RedisCondition::default(),
        };

        let access = BTreeMap::from([
            (OWNER, RedisAccess::Reached),
            (STANDBY, RedisAccess::Reached),
        ]);
        let healthy = RedisView {
            server: Some(server),
            access,
            ..RedisView::default()
        };
        let mut standby = healthy.clone();
        change(&mut standby);
        let reports = BTreeMap::from([(OWNER, healthy), (STANDBY, standby)]);
        obstacle(&spec, OWNER, |node| reports.get(&node), |_| true)
    }

    #[test]
    fn a_loss_is_survived_only_with_a_usable_server_that_is_reached() {
        let both =
            |change: fn(&mut RedisView)| after(&[OWNER, STANDBY], change).unwrap_or_default();
        assert_eq!(both(|_| ()), "");
        assert_eq!(
            both(|seen| seen.access.clear()),
            "",
            "an older node does not probe"
        );

        assert!(
            after(&[OWNER], |_| ())
                .unwrap()
                .starts_with("no other host has a Redis")
        );
        assert_eq!(
            both(
                |seen| (seen.server, seen.server_error) = (None, Some("wrong password".to_owned()))
            ),
            "the Redis beside sbg-1 cannot take over: wrong password"
        );

        let full = both(|seen| {
            seen.server.as_mut().unwrap().condition.disk_failing = Some(Duration::ZERO);
        });
        assert!(full.contains("cannot write to its disk"), "{full}");

        let busy = both(|seen| seen.server.as_mut().unwrap().age = Duration::from_secs(2));
        assert!(busy.contains("is busy"), "{busy}");

        let locked_out = both(|seen| {
            let failed = RedisAccess::Failed {
                cause: RedisAccessFailure::Login,
                lasted: Duration::ZERO,
            };
            seen.access.insert(STANDBY, failed);
        });
        assert!(locked_out.contains("sbg-1 cannot log in"), "{locked_out}");
    }
}
