//! Findings about floating IPs.

use super::*;

#[test]
fn floating_ips() {
    let first = "floating_ip[1] (public)";
    found(&format!("{first}.ports"), "none", |s| {
        s.floating_ips[0].ports.clear();
    });
    found(&format!("{first}.ports"), "port 0", |s| {
        s.floating_ips[0].ports = vec![0];
    });
    found(&format!("{first}.ports"), "already used", |s| {
        s.floating_ips[0].ports = vec![80, 80];
    });

    found(&format!("{first}.ports"), "more than 64", |s| {
        s.floating_ips[0].ports = (1..=65).collect();
    });
    found(
        &format!("{first}.ports"),
        "already used by node[1] (gra-1).http",
        |s| {
            s.nodes[0].http = vec!["127.0.0.10:8080".parse().unwrap()];
        },
    );

    found(&format!("{first}.provider"), "loopback range", |s| {
        s.floating_ips[0].address = "203.0.113.5".parse().ok();
    });
    found(
        &format!("{first}.provider"),
        "other hosts cannot reach it",
        |s| {
            s.floating_ips[0].provider = ProviderKind::Netlink;
            s.floating_ips[0].interface = Some(InterfaceName::new("eth0").unwrap());
        },
    );

    found(&format!("{first}.interface"), "none is named", |s| {
        s.floating_ips[0].provider = ProviderKind::Netlink;
        s.floating_ips[0].address = "203.0.113.5".parse().ok();
    });
    found(
        &format!("{first}.interface"),
        "on every host already",
        |s| {
            s.floating_ips[0].interface = Some(InterfaceName::new("eth0").unwrap());
        },
    );
    found("floating_ip[2] (second).address", "already used", |s| {
        s.floating_ips[1].address = s.floating_ips[0].address;
        s.floating_ips[1].ports = vec![9_000];
    });

    let same_port = findings(|s| s.floating_ips[1].address = s.floating_ips[0].address);
    assert_eq!(
        same_port.len(),
        2,
        "the address, and the port: {same_port:?}"
    );

    found("floating_ip[2] (public).name", "already used", |s| {
        s.floating_ips[1].name = s.floating_ips[0].name.clone();
    });
    found(&format!("{first}.sites"), "no site `par`", |s| {
        s.floating_ips[0].sites.push(site("par"));
    });
    found(&format!("{first}.sites"), "witness site", |s| {
        s.floating_ips[0].sites.push(site("wit"));
    });

    found(&format!("{first}.sites"), "twice", |s| {
        s.floating_ips[0].sites.push(site("gra"));
    });
    found(&format!("{first}.sites"), "no node may own", |s| {
        s.floating_ips[0].sites = vec![site("gra")];
        s.nodes[0].kind = NodeKind::Edge;
        s.nodes[1].kind = NodeKind::Edge;
    });
    found(&format!("{first}.failback"), "out of bounds", |s| {
        s.floating_ips[0].failback = Failback::After(ms(10));
    });

    let many = findings(|s| {
        for n in 0..99_u8 {
            let mut more = s.floating_ips[0].clone();
            more.name = format!("more-{n}").parse().unwrap();
            more.address = Some([127, 0, 1, n].into());
            s.floating_ips.push(more);
        }
    });
    assert_eq!(many.len(), 1, "{many:?}");
    assert_eq!(many[0].key, "floating_ip");
}

/// A provider routes the first address, and every node that may own it has a name there.
pub(super) fn route_first(spec: &mut ClusterSpec, provider: ProviderKind) {
    spec.floating_ips[0].provider = provider;
    spec.floating_ips[0].address = "203.0.113.9".parse().ok();
    for (number, node) in spec
        .nodes
        .iter_mut()
        .filter(|node| node.kind.may_own())
        .enumerate()
    {
        node.provider_server = Some(ServerName::new(format!("ns{number}.example.eu")).unwrap());
    }
}

#[test]
fn routed_addresses() {
    let first = "floating_ip[1] (public)";
    for provider in [
        ProviderKind::Ovh,
        ProviderKind::HetznerRobot,
        ProviderKind::Exec,
    ] {
        assert_eq!(findings(|s| route_first(s, provider)), []);
        found("node[2] (gra-2).provider_server", provider.as_str(), |s| {
            route_first(s, provider);
            s.nodes[1].provider_server = None;
        });
        assert_eq!(
            findings(|s| {
                route_first(s, provider);
                s.floating_ips[0].sites = vec![site("gra")];
                s.nodes[2].provider_server = None;
                s.sites[1].announce = AnnounceMode::Site;
            }),
            [],
            "a node that may not own it needs no name"
        );
    }

    let route = |s: &mut ClusterSpec| route_first(s, ProviderKind::Ovh);
    found(
        "node[2] (gra-2).provider_server",
        "already used by node[1] (gra-1).provider_server",
        |s| {
            route(s);
            s.nodes[1].provider_server = s.nodes[0].provider_server.clone();
        },
    );

    found(&format!("{first}.provider"), "no provider routes it", |s| {
        route(s);
        s.floating_ips[0].address = "127.0.0.10".parse().ok();
    });
    found(&format!("{first}.block"), "is not in", |s| {
        route(s);
        s.floating_ips[0].block = Some("203.0.113.16/29".parse().unwrap());
    });

    found(&format!("{first}.block"), "would move with it", |s| {
        route(s);
        s.floating_ips[0].block = Some("203.0.113.8/29".parse().unwrap());
        s.floating_ips[1] = s.floating_ips[0].clone();
        s.floating_ips[1].name = "second".parse().unwrap();
        s.floating_ips[1].address = "203.0.113.10".parse().ok();
        s.floating_ips[1].block = None;
    });

    found(&format!("{first}.block"), "is not one", |s| {
        s.floating_ips[0].block = Some("127.0.0.10/32".parse().unwrap());
    });
    assert_eq!(
        findings(|s| {
            route(s);
            s.floating_ips[0].interface = Some(InterfaceName::new("lo").unwrap());
            s.floating_ips[0].block = Some("203.0.113.8/29".parse().unwrap());
            s.floating_ips[0].on_quorum_unknown = Some(OnQuorumUnknown::Drain);
        }),
        []
    );
}

#[test]
fn a_gateway_and_a_prefix_must_fit_their_address() {
    let set = |s: &mut ClusterSpec, gateway: &str, prefix: &str| {
        let ip = &mut s.floating_ips[0];
        ip.provider = ProviderKind::Netlink;
        ip.interface = Some(InterfaceName::new("eth1").unwrap());
        ip.address = Some([203, 0, 113, 10].into());
        ip.gateway = gateway.parse().ok();
        ip.prefix = prefix.parse().ok();
    };

    for (gateway, prefix) in [("203.0.113.14", "203.0.113.8/29"), ("169.254.0.1", "")] {
        assert_eq!(findings(|s| set(s, gateway, prefix)), []);
    }

    for (key, problem, gateway, prefix) in [
        ("gateway", "different IP versions", "fe80::1", ""),
        (
            "gateway",
            "cannot be the address of a router",
            "0.0.0.0",
            "",
        ),
        ("gateway", "is a floating IP", "203.0.113.10", ""),
        ("prefix", "without `gateway`", "", "203.0.113.8/29"),
        ("prefix", "is not in", "203.0.113.14", "203.0.113.0/29"),
        ("prefix", "leaves no address", "203.0.113.14", "0.0.0.0/0"),
    ] {
        found(&format!("floating_ip[1] (public).{key}"), problem, |s| {
            set(s, gateway, prefix);
        });
    }

    found("floating_ip[1] (public).gateway", "only `netlink`", |s| {
        s.floating_ips[0].gateway = Some([203, 0, 113, 14].into());
    });
}

#[test]
fn a_probe_target_must_be_another_host() {
    let set = |s: &mut ClusterSpec, target: &str| {
        let ip = &mut s.floating_ips[0];
        ip.provider = ProviderKind::Netlink;
        ip.interface = Some(InterfaceName::new("eth1").unwrap());
        ip.address = Some([203, 0, 113, 10].into());
        ip.probe_target = target.parse().ok();
    };
    assert_eq!(findings(|s| set(s, "198.51.100.20:443")), []);

    for (problem, target) in [
        ("different IP versions", "[2001:db8::1]:443"),
        ("cannot be a server", "198.51.100.20:0"),
        ("cannot be a server", "127.0.0.1:443"),
        ("is a floating IP", "203.0.113.10:443"),
    ] {
        found("floating_ip[1] (public).probe_target", problem, |s| {
            set(s, target);
        });
    }
}
