//! The remains of a removed or withdrawn node: its connections, and the secrets that it knew.

use crate::error::CliError;
use crate::output;
use serde_json::{Value, json};
use twinsite_api::v1;
use twinsite_model::spec::{NodeKind, SessionStoreKind};
use twinsite_model::{ClusterSpec, NodeId};

/// The connections and the secrets of one node.
pub(super) struct NodeRemains {
    name: String,
    /// The floating IPs that it owns, and that can move.
    pub(super) owned: Vec<String>,
    /// Its fixed entrances.
    pub(super) fixed: Vec<String>,
    /// The addresses of other owners whose clients may still arrive at it.
    receiving: Vec<String>,
    /// The connections that it carries from before a move or a reload; `None` if it does not
    /// report.
    pub(super) carried: Option<u32>,
    secrets: Vec<Secret>,
}

struct Secret {
    what: &'static str,
    /// The way to replace it.
    remedy: &'static str,
}

impl NodeRemains {
    /// Reads a state from before the change. A node that is no member any more counts as a serving
    /// one.
    pub(super) fn of(
        response: &v1::GetStateResponse,
        spec: &ClusterSpec,
        node: NodeId,
        name: &str,
    ) -> Self {
        let ips = response.state.iter().flat_map(|state| &state.floating_ips);
        let owned = ips.filter(|ip| ip.owner.as_ref().is_some_and(|owner| owner.node == node.0));
        let (fixed, owned): (Vec<_>, Vec<_>) = owned.partition(|ip| ip.fixed);
        let member = response
            .health
            .iter()
            .flat_map(|health| &health.members)
            .find(|it| it.id == node.0);

        let reaching = response.health.iter();
        let reaching = reaching.flat_map(|health| health.addresses_reaching(node.0));
        let receiving =
            reaching.filter(|name| owned.iter().chain(&fixed).all(|ip| ip.name != *name));

        let kind = spec.node(node).map(|node| node.kind);
        Self {
            name: name.to_owned(),
            receiving: receiving.map(str::to_owned).collect(),
            owned: owned.iter().map(|ip| ip.name.clone()).collect(),
            fixed: fixed.iter().map(|ip| ip.name.clone()).collect(),
            carried: if kind.is_some_and(NodeKind::may_own) {
                member.and_then(|it| it.carried_connections)
            } else {
                Some(0)
            },
            secrets: secrets(spec, kind.unwrap_or(NodeKind::Proxy)),
        }
    }

    pub(super) fn print(&self) -> Result<(), CliError> {
        self.lines().iter().try_for_each(|line| output::line(line))
    }

    fn lines(&self) -> Vec<String> {
        let name = &self.name;
        let owned = self.owned.iter().map(|ip| {
            format!("{name} owned {ip}: the address fails over, and its clients reconnect")
        });
        let owned = owned.chain(self.receiving.iter().map(|ip| {
            format!(
                "the clients of {ip} may still arrive at {name}: they fail until the route changes"
            )
        }));
        let fixed = self.fixed.iter().map(|ip| {
            format!(
                "the entrance {ip} is down: run `twinsite members replace {name}`, or remove the \
                 entrance from cluster.toml and from DNS"
            )
        });
        let carried = match self.carried {
            Some(0) => None,
            Some(1) => Some(format!(
                "{name} carried 1 connection: it is reset, and its client reconnects"
            )),
            Some(count) => Some(format!(
                "{name} carried {count} connections: they are reset, and their clients reconnect"
            )),
            None => Some(format!(
                "{name} did not report: any connections that it carried are reset"
            )),
        };

        let heading =
            format!("If the host of {name} is in other hands, replace the secrets that it knew:");
        let secrets = self
            .secrets
            .iter()
            .map(|Secret { what, remedy }| format!("  {what}: {remedy}"));
        owned
            .chain(fixed)
            .chain(carried)
            .chain([heading])
            .chain(secrets)
            .collect()
    }

    pub(super) fn json(&self) -> Value {
        let owned: Vec<_> = self.owned.iter().chain(&self.fixed).collect();
        let secrets: Vec<_> = self
            .secrets
            .iter()
            .map(|it| json!({ "secret": it.what, "remedy": it.remedy }))
            .collect();
        json!({
            "node": self.name,
            "owned": owned,
            "carried_connections": self.carried,
            "secrets": secrets,
        })
    }
}

/// Returns the secrets that a node of this kind has. The specification decides, because the host
/// may not respond, or may lie.
fn secrets(spec: &ClusterSpec, kind: NodeKind) -> Vec<Secret> {
    let automatic = "the cluster replaces this itself";
    let has_acme = kind.serves() && spec.acme.is_some();
    let has_dns = has_acme && spec.acme.as_ref().is_some_and(|acme| acme.dns.is_some());
    let has_provider = has_dns
        || spec
            .floating_ips
            .with_spares()
            .iter()
            .any(|ip| ip.reach().needs_calls());
    let has_redis =
        !spec.redis.servers.is_empty() || spec.sessions.store != SessionStoreKind::Embedded;

    let has_route_secrets = spec.routes.iter().any(|route| route.basic_auth.is_some());
    let all = [
        (spec.speaks_tls(), "TLS session ticket keys", automatic),
        (has_acme, "ACME account key", automatic),
        (
            has_acme,
            "HTTPS private keys",
            "run `twinsite certificate renew`, then revoke the old certificates at their authority",
        ),
        (
            kind.serves() && !spec.certificates.is_empty(),
            "key files of [[certificate]]",
            "put new files on each serving host, then run `twinsite check --all`",
        ),
        (
            kind.serves() && has_redis,
            "Redis password",
            "change it in the servers and in each host's `credentials`, then run `systemctl \
             restart twinsite-node twinsite-redis-endpoint` there",
        ),
        (
            has_provider,
            "provider credentials, if the host had them",
            "revoke them at the provider, put new ones in each host's `credentials`, then run \
             `systemctl restart twinsite-node` there",
        ),
        (
            has_route_secrets,
            "password hashes of routes",
            "write new ones into cluster.toml, then run `twinsite apply`",
        ),
        (
            true,
            "tokens in the specification's headers, if any",
            "write new ones into cluster.toml, then run `twinsite apply`",
        ),
        (
            true,
            "notification URLs and passwords, if the host had them",
            "put new ones in each host's `credentials`, then run `systemctl restart \
             twinsite-node` there",
        ),
    ];

    all.into_iter()
        .filter(|(is_known, ..)| *is_known)
        .map(|(_, what, remedy)| Secret { what, remedy })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: &str = r#"
        version = 1
        cluster = "meet"
        site = [{ name = "gra" }, { name = "sbg" }, { name = "wit", witness = true }]
        node = [
            { id = 1, name = "gra-1", site = "gra", peer = "10.0.0.1:1", api = "10.0.0.1:2", http = ["10.0.0.1:80"], https = ["10.0.0.1:443"] },
            { id = 3, name = "wit-1", site = "wit", kind = "witness", peer = "10.0.0.3:1", api = "10.0.0.3:2" },
        ]
        route = [{ name = "all", hosts = ["meet.example.org"], respond.body = "hello" }]
        acme.accept_terms = true
        redis.server = [{ node = "gra-1", address = "10.0.0.1:6380" }]
    "#;

    #[test]
    fn a_former_owner_is_named_while_clients_may_arrive_there() {
        let spec: ClusterSpec = toml::from_str(SPEC).unwrap();
        let mut response = v1::GetStateResponse::default();
        let health = response.health.get_or_insert_default();
        health.truths.push(v1::FloatingIpTruth {
            floating_ip: "public".to_owned(),
            receivers: vec![1],
            ..v1::FloatingIpTruth::default()
        });

        let is_named = |node| {
            let lines = NodeRemains::of(&response, &spec, NodeId(node), "host").lines();
            lines[0].starts_with("the clients of public may still arrive at host")
        };
        assert!(is_named(1));
        assert!(!is_named(3));
    }

    #[test]
    fn a_serving_node_leaves_more_than_a_witness() {
        let spec: ClusterSpec = toml::from_str(SPEC).unwrap();
        let owner = Some(v1::Owner {
            node: 1,
            ..v1::Owner::default()
        });
        let floating_ips = vec![v1::FloatingIpState {
            name: "public".to_owned(),
            owner,
            ..Default::default()
        }];

        let members = vec![v1::Member {
            id: 1,
            carried_connections: Some(6),
            ..v1::Member::default()
        }];
        let response = v1::GetStateResponse {
            state: Some(v1::State {
                floating_ips,
                ..v1::State::default()
            }),
            health: Some(v1::ClusterHealth {
                members,
                ..v1::ClusterHealth::default()
            }),
            ..v1::GetStateResponse::default()
        };
        let text = |node, name| {
            NodeRemains::of(&response, &spec, NodeId(node), name)
                .lines()
                .join("\n")
        };
        insta::assert_snapshot!([text(1, "gra-1"), text(3, "wit-1")].join("\n\n"));
    }
}
