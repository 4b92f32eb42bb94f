//! Findings about sites, nodes, upstreams and media addresses.

use super::*;

#[test]
fn sites() {
    found(
        "site[2] (gra).name",
        "already used by site[1] (gra).name",
        |s| {
            s.sites[1].name = site("gra");
            for node in &mut s.nodes {
                if node.site == site("sbg") {
                    node.site = site("gra");
                }
            }
            s.upstreams.iter_mut().for_each(|u| u.site = site("gra"));
            s.floating_ips
                .with_spares_mut()
                .iter_mut()
                .for_each(|ip| ip.sites = vec![site("gra")]);
        },
    );

    found("site[2] (sbg).announced_ip", "already used", |s| {
        s.sites[1].announced_ip = s.sites[0].announced_ip;
    });
    found("site[1] (gra).announced_ip", "missing", |s| {
        s.sites[0].announced_ip = None;
    });
    found("site[1] (gra).announced_ip", "every address", |s| {
        s.sites[0].announced_ip = Some("0.0.0.0".parse().unwrap());
    });
    found("site[1] (gra).announced_ip", "floating IP `public`", |s| {
        s.sites[0].announced_ip = Some("127.0.0.10".parse().unwrap());
    });
    found("site[3] (wit).announced_ip", "serves no traffic", |s| {
        s.sites[2].announced_ip = Some("192.0.2.99".parse().unwrap());
    });

    found(
        "site[2] (sbg).announce",
        "may not own any floating IP",
        |s| {
            s.floating_ips
                .with_spares_mut()
                .iter_mut()
                .for_each(|ip| ip.sites = vec![site("gra")]);
        },
    );
    found(
        "site[2] (sbg).announce",
        "may not own any floating IP",
        |s| s.floating_ips.with_spares_mut().clear(),
    );

    let alone = findings(|s| {
        s.sites.truncate(1);
        s.nodes.truncate(1);
        s.upstreams.truncate(2);
        s.routes.clear();
        s.floating_ips.with_spares_mut().clear();
    });
    assert_eq!(
        alone[0].to_string(),
        "site: there are 1; write at least 2 and at most 20 `site` entries"
    );

    let all_witnesses = findings(|s| s.sites.iter_mut().for_each(|site| site.witness = true));
    assert!(
        all_witnesses
            .iter()
            .any(|f| f.key == "site" && f.problem == "every site is a witness")
    );
}

#[test]
fn nodes() {
    found(
        "node[2] (gra-2).id",
        "already used by node[1] (gra-1).id",
        |s| s.nodes[1].id = NodeId(1),
    );
    found("node[2] (gra-2).id", "0 is not an id", |s| {
        s.nodes[1].id = NodeId(0);
    });
    found("node[2] (gra-1).name", "already used", |s| {
        s.nodes[1].name = s.nodes[0].name.clone();
    });
    found("node[2] (gra-2).site", "no site `par`", |s| {
        s.nodes[1].site = site("par");
    });

    found("node[5] (wit-1).kind", "this node is not a witness", |s| {
        s.nodes[4].kind = NodeKind::Edge;
    });
    found("node[2] (gra-2).kind", "site `gra` serves", |s| {
        s.nodes[1].kind = NodeKind::Witness;
    });
    found(
        "node[2] (gra-2).peer",
        "already used by node[1] (gra-1).peer",
        |s| {
            s.nodes[1].peer = s.nodes[0].peer;
        },
    );

    found(
        "node[2] (gra-2).api",
        "already used by node[2] (gra-2).peer",
        |s| {
            s.nodes[1].api = s.nodes[1].peer;
        },
    );
    found(
        "node[1] (gra-1).http",
        "already used by node[1] (gra-1).http",
        |s| {
            let http = s.nodes[0].http[0];
            s.nodes[0].http.push(http);
        },
    );

    found("node[2] (gra-2).peer", "port 0", |s| {
        s.nodes[1].peer.set_port(0);
    });
    found("node[2] (gra-2).http", "every address", |s| {
        s.nodes[1].http = vec!["0.0.0.0:80".parse().unwrap()];
    });
    found("node[5] (wit-1).http", "serves no traffic", |s| {
        s.nodes[4].http = vec!["10.3.0.1:80".parse().unwrap()];
    });
    found("node[1] (gra-1).http", "more than 16", |s| {
        s.nodes[0].http = (1..=17).map(|port| ([10, 1, 0, 1], port).into()).collect();
    });

    let edges = findings(|s| s.nodes.iter_mut().for_each(|n| n.kind = NodeKind::Edge));
    assert!(
        edges.iter().any(|f| f.problem == "no node has a vote"),
        "{edges:?}"
    );
    assert!(
        edges
            .iter()
            .any(|f| f.problem == "no node may own a floating IP"),
        "{edges:?}"
    );
    assert!(
        findings(|s| s.nodes.clear())
            .iter()
            .any(|f| f.to_string().starts_with("node: there are 0;"))
    );

    let many = findings(|s| {
        for n in 0..124_u16 {
            let mut node = s.nodes[1].clone();
            node.id = NodeId(100 + u64::from(n));
            node.name = format!("more-{n}").parse().unwrap();
            node.peer.set_port(10_000 + n);
            node.api.set_port(20_000 + n);
            s.nodes.push(node);
        }
    });
    assert_eq!(many.len(), 1, "{many:?}");
    assert!(many[0].problem.contains("129"), "{many:?}");
}

#[test]
fn upstreams() {
    found(
        "upstream[2] (gra-meet-2).address",
        "already used by upstream[1]",
        |s| {
            s.upstreams[1].address = s.upstreams[0].address.clone();
        },
    );
    found(
        "upstream[2] (gra-meet-2).address",
        "already used by upstream[1]",
        |s| {
            s.upstreams[0].address = "meet:3443".to_owned();
            s.upstreams[1].address = "meet:3443".to_owned();
        },
    );

    found("upstream[2] (gra-meet-1).name", "already used", |s| {
        s.upstreams[1].name = upstream("gra-meet-1");
    });
    found("upstream[1] (gra-meet-1).site", "no site `par`", |s| {
        s.upstreams[0].site = site("par");
    });
    found("upstream[1] (gra-meet-1).site", "witness site", |s| {
        s.upstreams[0].site = site("wit");
    });

    found(
        "upstream[1] (gra-meet-1).address",
        "already used by node[1] (gra-1).http",
        |s| {
            s.upstreams[0].address = s.nodes[0].http[0].to_string();
        },
    );

    found(
        "upstream[1] (gra-meet-1).address",
        "already used by floating_ip[1] (public).ports",
        |s| {
            s.upstreams[0].address = "127.0.0.10:8080".to_owned();
        },
    );

    for bad in [
        "",
        "meet",
        "meet:",
        ":80",
        "meet:0",
        "meet:65536",
        "meet:+80",
        "10.0.0.300:80",
        "::1:80",
        "[::1:80",
        "a b:80",
        "0.0.0.0:80",
        "-x:80",
        "meet:080",
    ] {
        let found = findings(|s| s.upstreams[0].address = bad.to_owned());
        assert_eq!(found.len(), 1, "{bad}: {found:?}");
        assert_eq!(found[0].key, "upstream[1] (gra-meet-1).address", "{bad}");
    }

    for good in [
        "meet-1.example.org:3443",
        "multiparty_1:3443",
        "[2001:db8::1]:3443",
        "10.9.9.9:1",
    ] {
        assert_eq!(
            findings(|s| s.upstreams[0].address = good.to_owned()),
            [],
            "{good}"
        );
    }

    let many = findings(|s| {
        s.sites[1].announce = AnnounceMode::Site; // too few ports for this many upstreams
        for n in 0..10_000_u32 {
            let mut more = s.upstreams[0].clone();
            more.name = upstream(&format!("m-{n}"));
            more.address = format!("m{n}:80");
            s.upstreams.push(more);
        }
    });
    assert_eq!(many.len(), 1, "{many:?}");
    assert!(many[0].problem.contains("10004"), "{many:?}");
}

#[test]
fn media() {
    let range = |text: &str| Some(text.parse().unwrap());
    let found = |wanted_key: &str, wanted: &str, change: &dyn Fn(&mut ClusterSpec)| {
        let found = findings(change);
        assert!(
            found
                .iter()
                .any(|finding| finding.key == wanted_key && finding.problem.contains(wanted)),
            "{wanted_key} {wanted}: {found:?}"
        );
    };

    let second = "upstream[2] (gra-meet-2).media_ports";
    found(
        second,
        "40500-41000 overlaps 40000-40999 of upstream[1] (gra-meet-1).media_ports",
        &|s| {
            s.upstreams[0].media_ports = range("40000-40999");
            s.upstreams[1].media_ports = range("40500-41000");
        },
    );

    found(second, "out of bounds", &|s| {
        s.upstreams[1].media_ports = range("80-1000");
    });
    found("media.ports", "no room", &|s| {
        s.media.ports_each = Some(5_000);
    });
    found("media.ports_each", "out of bounds", &|s| {
        s.media.ports_each = Some(1);
    });

    found(
        "floating_ip[1] (public).ports",
        "among the ports for media",
        &|s| {
            s.floating_ips[0].ports = vec![40_080];
        },
    );

    found("media.forward", "`loopback`", &|s| s.media.forward = true);
    found(
        "upstream[1] (gra-meet-1).address",
        "needs an IP address",
        &|s| {
            s.media.forward = true;
            s.upstreams[0].address = "meet-1.example.org:3443".to_owned();
        },
    );

    found(
        "upstream[1] (gra-meet-1).address",
        "one is IPv4 and one is IPv6",
        &|s| {
            s.media.forward = true;
            s.upstreams[0].address = "[2001:db8::1]:3443".to_owned();
        },
    );
    found(
        "site[1] (gra).announced_name",
        "not the name of a host",
        &|s| {
            s.sites[0].announced_name = Some("192.0.2.1".to_owned());
        },
    );

    // Two sites that each announce an address of their own may use the same ports, and as many as
    // they like.
    let apart = findings(|s| {
        s.sites[1].announce = AnnounceMode::Site;
        s.floating_ips[0].ports = vec![40_080];
    });
    assert_eq!(apart, []);

    let mut named = spec();
    named.sites[0].announced_name = Some("media.example.org".to_owned());
    assert!(
        warnings(&named)
            .iter()
            .any(|warning| warning.problem.contains("Firefox"))
    );
}
