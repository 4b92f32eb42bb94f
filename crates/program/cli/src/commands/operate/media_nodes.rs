//! The *media nodes* of a service such as edumeet 4. They carry its calls, which never pass the
//! proxy. So only the rooms tell whether a media node is in use.

use std::net::SocketAddr;
use twinsite_api::v1;
use twinsite_model::spec::{NodeSpec, RouteSpec, UpstreamSpec};
use twinsite_model::{ClusterSpec, SiteName};

const UNKNOWN_USE: &str = "calls may still use a media node there, which twinsite cannot see; name \
                           each room server's `media_nodes` in cluster.toml";

/// Returns a warning if the rooms' media may be anywhere. A room server that announces an address
/// receives its media itself.
pub(crate) fn unknown_use(
    spec: &ClusterSpec,
    upstreams: &[v1::UpstreamState],
) -> Option<&'static str> {
    let has_calls = spec.media.enabled && spec.routes.iter().any(RouteSpec::has_rooms);
    let has_media_nodes = spec.upstreams.iter().any(|it| !it.media_nodes.is_empty());
    let announces = upstreams.iter().any(|it| !it.announced_ip.is_empty());
    (has_calls && !has_media_nodes && !announces).then_some(UNKNOWN_USE)
}

/// Returns a line for each media node that calls may use after all rooms have moved to `to`.
pub(super) fn left_behind(
    spec: &ClusterSpec,
    upstreams: &[v1::UpstreamState],
    to: &SiteName,
) -> Vec<String> {
    if let Some(warning) = unknown_use(spec, upstreams) {
        return vec![format!("the other sites have no rooms, but {warning}")];
    }

    let elsewhere = spec.upstreams.iter().filter(|it| it.site != *to);
    let line = |node: &UpstreamSpec| {
        let mut users = spec.users_of_media_node(&node.name);
        let user = users.find(|user| user.site == *to)?;
        Some(format!(
            "the media node {} at {} carries calls of {}",
            node.name, node.site, user.name
        ))
    };
    elsewhere.filter_map(line).collect()
}

/// Returns the room servers whose calls a reboot of this node's host would interrupt.
pub(crate) fn users_of_host<'s>(spec: &'s ClusterSpec, node: &NodeSpec) -> Vec<&'s UpstreamSpec> {
    // A host name may lead to any host of its site.
    let may_run_there = |upstream: &UpstreamSpec| match upstream.address.parse::<SocketAddr>() {
        Ok(_) => spec.is_on_host(upstream, node),
        Err(_) => upstream.site == node.site,
    };

    let uses_host = |user: &&UpstreamSpec| {
        let mut nodes = user.media_nodes.iter().filter_map(|it| spec.upstream(it));
        nodes.any(may_run_there)
    };
    spec.upstreams.iter().filter(uses_host).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a cluster with a media node on the host of gra-1, which this room server uses.
    fn with_media_node_for(user: usize) -> ClusterSpec {
        let example = include_str!("../../../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(example).unwrap();
        let host = &spec.nodes[0];
        let address = format!("{}:3000", host.peer.ip());
        let node = UpstreamSpec::new("media".parse().unwrap(), host.site.clone(), address);

        spec.upstreams[user].media_nodes = vec![node.name.clone()];
        spec.upstreams.push(node);
        spec
    }

    #[test]
    fn a_media_node_is_left_behind_only_for_a_room_server_that_stays() {
        let sbg = "sbg".parse().unwrap();
        let mut spec = with_media_node_for(0);
        assert_eq!(left_behind(&spec, &[], &sbg), [""; 0]);

        let at_sbg = spec.upstreams.iter().position(|it| it.site == sbg).unwrap();
        let lines = left_behind(&with_media_node_for(at_sbg), &[], &sbg);
        assert!(lines.concat().contains("media at gra carries calls"));

        spec.upstreams[0].media_nodes.clear();
        assert!(
            left_behind(&spec, &[], &sbg)
                .concat()
                .contains("cannot see")
        );

        let announcing = v1::UpstreamState {
            announced_ip: "192.0.2.10".to_owned(),
            ..Default::default()
        };
        assert_eq!(left_behind(&spec, &[announcing], &sbg), [""; 0]);
    }

    #[test]
    fn only_the_host_of_a_media_node_has_its_users() {
        let spec = with_media_node_for(0);
        assert_eq!(users_of_host(&spec, &spec.nodes[0]), [&spec.upstreams[0]]);
        assert!(users_of_host(&spec, &spec.nodes[1]).is_empty());
    }
}
