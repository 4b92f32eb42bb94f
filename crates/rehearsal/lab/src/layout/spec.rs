//! Builds the cluster specification for a layout.

use super::{HTTPS_PORT, InstanceLayout, Layout, NodeLayout, PEER_PORT, name};
use crate::lab::INTERFACE;
use crate::provider::server_name;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use twinsite_drill::scenario::topology::{NetworkMode, StoreChoice};
use twinsite_model::spec::{
    CertificateSpec, FloatingIpSpec, HealthSpec, HumanDuration, NodeSpec, PolicySpec, ProviderKind,
    RedisServerSpec, RedisSpec, RouteSpec, SessionStoreKind, SessionsSpec, SiteSpec, Sticky,
    UpstreamSpec,
};
use twinsite_model::{ClusterSpec, InterfaceName, Profile, SiteName};
use twinsite_provider_simulator::SimulatedProvider as Api;

impl Layout {
    /// The cluster's specification.
    pub fn spec(&self) -> ClusterSpec {
        let ms = |ms| HumanDuration(Duration::from_millis(ms));
        let health = match self.profile {
            Profile::Lan => HealthSpec {
                interval: ms(250),
                timeout: ms(400),
                ..HealthSpec::default()
            },
            Profile::Region | Profile::Wan => HealthSpec::default(),
        };
        let store = match self.store {
            StoreChoice::Embedded => SessionStoreKind::Embedded,
            StoreChoice::OwnRedis | StoreChoice::OtherRedis(_) => SessionStoreKind::Redis,
        };

        ClusterSpec {
            version: twinsite_model::spec::SPEC_VERSION,
            cluster: self.cluster.clone(),
            profile: self.profile,
            timing: twinsite_model::spec::TimingOverrides::default(),
            sites: self.sites.iter().map(|site| self.site_spec(site)).collect(),
            nodes: self.nodes.iter().map(|node| self.node_spec(node)).collect(),
            upstreams: self
                .instances
                .iter()
                .map(|instance| self.upstream_spec(instance))
                .collect(),
            floating_ips: self.floating_ips().into(),
            certificates: self.https.as_deref().map(certificate).into_iter().collect(),
            acme: None,
            routes: vec![RouteSpec {
                room_query: Some("roomId".to_owned()),
                sticky: Some(Sticky::Websocket),
                connect_timeout: ms(500),
                body_idle_timeout: ms(10_000),
                ..RouteSpec::new(name("meeting"))
            }],
            tcp_routes: Vec::new(),
            health: HealthSpec {
                probe: self.probe,
                ..health
            },
            media: twinsite_model::spec::MediaSpec::default(),
            sessions: SessionsSpec {
                store,
                url: self.redis_url(),
                audit: true,
                ..SessionsSpec::default()
            },
            redis: RedisSpec {
                servers: self
                    .managed_servers()
                    .map(|(node, address)| RedisServerSpec {
                        node: node.name.clone(),
                        address,
                    })
                    .collect(),
                ..RedisSpec::default()
            },
            // The policy that `twinsite init` writes: a rehearsal with other rules would not match
            // production.
            policy: PolicySpec::default(),
            proxy: twinsite_model::spec::ProxySpec::default(),
            drills: twinsite_model::spec::DrillsSpec::default(),
        }
    }

    fn floating_ips(&self) -> Vec<FloatingIpSpec> {
        let tls_port = self.https.as_ref().map(|_| HTTPS_PORT);
        let first = FloatingIpSpec {
            name: self.floating_ip.clone(),
            address: Some(self.floating.ip()),
            records: Vec::new(),
            ports: std::iter::once(self.floating.port())
                .chain(tls_port)
                .collect(),
            tls_ports: tls_port.into_iter().collect(),
            provider: match (self.ground, self.provider) {
                (NetworkMode::Loopback, _) => ProviderKind::Loopback,
                (NetworkMode::Lab, None) => ProviderKind::Netlink,
                (NetworkMode::Lab, Some(Api::Ovh)) => ProviderKind::Ovh,
                (NetworkMode::Lab, Some(Api::HetznerRobot)) => ProviderKind::HetznerRobot,
            },
            block: None,
            gateway: None,
            prefix: None,
            interface: match self.ground {
                NetworkMode::Loopback => None,
                NetworkMode::Lab if self.provider.is_some() => Some(interface("lo")),
                NetworkMode::Lab => Some(interface(INTERFACE)),
            },
            sites: self.serving_sites().cloned().collect(),
            failback: twinsite_model::spec::Failback::Manual,
            probe_target: None,
            spare_of: None,
            joins: None,
            node: None,
            on_quorum_unknown: None,
        };

        let second = self.second_entrance().map(|entrance| FloatingIpSpec {
            name: name("second"),
            joins: Some(first.name.clone()),
            address: Some(entrance.ip()),
            provider: ProviderKind::Fixed,
            node: self.entrance_node.clone(),
            interface: None,
            sites: Vec::new(),
            ..first.clone()
        });
        std::iter::once(first).chain(second).collect()
    }

    fn site_spec(&self, site: &SiteName) -> SiteSpec {
        let witness = self.instances_at(site).next().is_none();
        SiteSpec {
            name: site.clone(),
            witness,
            announced_ip: (!witness).then(|| self.site_address(site)),
            announced_name: None,
            announce: self.announce,
        }
    }

    fn upstream_spec(&self, instance: &InstanceLayout) -> UpstreamSpec {
        let address = match self.ground {
            NetworkMode::Loopback => instance.address.to_string(),
            NetworkMode::Lab => {
                format!("{}:{}", Self::host_name(instance), instance.address.port())
            }
        };
        UpstreamSpec::new(instance.name.clone(), instance.site.clone(), address)
    }

    fn node_spec(&self, node: &NodeLayout) -> NodeSpec {
        // A second entrance takes the ports of its node's own address.
        let serves = node.kind.serves() && self.entrance_node.as_ref() != Some(&node.name);
        let https = SocketAddr::new(self.public_address(node.ip), HTTPS_PORT);
        NodeSpec {
            id: node.id,
            name: node.name.clone(),
            site: node.site.clone(),
            public_addresses: Vec::new(),
            kind: node.kind,
            peer: SocketAddr::new(node.ip, PEER_PORT),
            api: self.api(node),
            http: serves.then(|| self.own_http(node)).into_iter().collect(),
            https: if serves && self.https.is_some() {
                vec![https]
            } else {
                Vec::new()
            },
            provider_server: if node.kind.may_own() {
                self.provider.map(|api| server_name(api, self, node))
            } else {
                None
            },
        }
    }
}

fn certificate(folder: &Path) -> CertificateSpec {
    CertificateSpec {
        name: name("clients"),
        chain: folder.join("tls.pem"),
        key: folder.join("tls.key"),
    }
}

#[allow(clippy::expect_used)] // constants
fn interface(name: &str) -> InterfaceName {
    InterfaceName::new(name).expect("a few letters and digits make an interface's name")
}
