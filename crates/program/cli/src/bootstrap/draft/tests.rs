use super::*;
use twinsite_model::spec;

fn group<T: FromStr<Err: Display>>(text: &str) -> SiteValues<T> {
    text.parse().unwrap()
}

#[test]
fn turn_shares_port_443_under_a_name_with_its_own_certificate() {
    let https = vec!["meet.example.org".to_owned()];
    let turn = Some("turn.example.org".to_owned());
    let shared = SpecDraft {
        service: ServiceKind::Edumeet4,
        https,
        turn,
        ..draft()
    };

    let spec = spec::from_toml(&shared.to_toml().unwrap()).unwrap();
    assert_eq!(
        (
            spec.acme_certificates().len(),
            spec.tcp_routes[0].upstreams.len()
        ),
        (2, 3)
    );

    assert!(
        spec::validate::warnings(&spec)
            .iter()
            .all(|finding| !finding.to_string().contains("turn"))
    );
    assert_eq!(
        SpecDraft {
            turn: Some("Meet.example.org".to_owned()),
            ..shared
        }
        .to_toml(),
        Err(DraftError::TurnHost)
    );
}

fn draft() -> SpecDraft {
    SpecDraft {
        cluster: ClusterName::new("meet").unwrap(),
        profile: None,
        name: None,
        sites: vec![
            group("gra=10.1.0.1,10.1.0.2"),
            group("sbg=10.2.0.1,10.2.0.2"),
        ],
        witness: Some(group("wit=10.3.0.1")),
        instances: vec![
            group("gra=10.1.0.1:3443"),
            group("sbg=10.2.0.1:3443,10.2.0.2:3443"),
        ],
        announced: vec![group("gra=192.0.2.10"), group("sbg=198.51.100.10")],
        floating: Some(FloatingIpDraft {
            second: None,
            spare: None,
            address: "203.0.113.10".parse().unwrap(),
            provider: ProviderKind::Netlink,
            interface: Some("eth0".parse().unwrap()),
            servers: Vec::new(),
        }),
        redis: Some("redis://10.3.0.9:6379/0".to_owned()),
        service: ServiceKind::Edumeet3,
        is_active_active: false,
        media_nodes: Vec::new(),
        https: Vec::new(),
        turn: None,
        acme_directory: None,
    }
}

#[test]
fn a_few_options_yield_a_valid_specification() {
    let spec = spec::from_toml(&draft().to_toml().unwrap()).unwrap();
    let names: Vec<_> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(names, ["gra-1", "gra-2", "sbg-1", "sbg-2", "wit-1"]);
    assert_eq!(
        (
            spec.upstreams.len(),
            spec.floating_ips.with_spares().len(),
            spec.routes.len()
        ),
        (3, 1, 2)
    );
    assert!(!spec.nodes[4].kind.serves() && spec.nodes[4].http.is_empty());
    assert_eq!(spec::validate::warnings(&spec), []);

    let small = SpecDraft {
        instances: Vec::new(),
        announced: Vec::new(),
        floating: None,
        redis: None,
        ..draft()
    };
    assert!(spec::from_toml(&small.to_toml().unwrap()).is_ok());

    let servers = vec![
        group("gra=ns1.example,ns2.example"),
        group("sbg=ns3.example,ns4.example"),
    ];
    let floating = draft().floating.unwrap();
    let routed = FloatingIpDraft {
        provider: ProviderKind::Ovh,
        interface: None,
        servers,
        ..floating
    };
    for (second, provider) in [
        ("2001:db8::2", ProviderKind::Fixed),
        ("198.51.100.2", ProviderKind::Ovh),
    ] {
        let floating = Some(FloatingIpDraft {
            second: second.parse().ok(),
            ..routed.clone()
        });
        let spec = spec::from_toml(
            &SpecDraft {
                floating,
                ..draft()
            }
            .to_toml()
            .unwrap(),
        )
        .unwrap();
        let second = &spec.floating_ips[1];
        assert_eq!(
            (second.provider, spec.owner_sites(second)[0].as_str()),
            (provider, "sbg")
        );
    }
    let routed = SpecDraft {
        floating: Some(routed),
        ..draft()
    };
    let spec = spec::from_toml(&routed.to_toml().unwrap()).unwrap();
    assert_eq!(
        spec.nodes[3].provider_server.as_ref().unwrap().to_string(),
        "ns4.example"
    );
    assert_eq!(spec::validate::warnings(&spec), []);
}

#[test]
fn one_option_sets_up_automatic_https() {
    let https = SpecDraft {
        https: vec!["meet.example.org".to_owned()],
        ..draft()
    };
    let spec = spec::from_toml(&https.to_toml().unwrap()).unwrap();
    assert_eq!(spec::validate::warnings(&spec), []);
    assert_eq!(
        (
            spec.acme_certificates().len(),
            &spec.floating_ips[0].tls_ports[..]
        ),
        (1, &[443][..])
    );
    assert!(spec.routes[0].redirect.is_some());

    for wrong in [
        "https://meet.example.org",
        "meet",
        "*.example.org",
        "a\".example.org",
    ] {
        let error = SpecDraft {
            https: vec![wrong.to_owned()],
            ..draft()
        }
        .to_toml()
        .unwrap_err();
        assert_eq!(error, DraftError::HttpsHost(wrong.to_owned()));
    }
}

#[test]
fn a_room_server_gets_the_media_nodes_of_its_own_site() {
    let mut draft = SpecDraft {
        service: ServiceKind::Edumeet4,
        media_nodes: vec![group("gra=10.1.0.1:3000,10.1.0.2:3000")],
        ..draft()
    };
    let text = draft.to_toml().unwrap();
    let spec = spec::from_toml(&text).unwrap();

    let media_nodes = |name: &str| {
        let room_server = spec.upstream(&name.parse().unwrap()).unwrap();
        let names = room_server.media_nodes.iter();
        names.map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(media_nodes("gra-room-1"), ["gra-media-1", "gra-media-2"]);
    assert_eq!(media_nodes("sbg-room-1"), [""; 0]);

    let warnings = spec::validate::warnings(&spec);
    assert!(
        warnings
            .iter()
            .all(|it| !it.to_string().contains("-media-"))
    );
    let misspelt = text.replace("[\"gra-media-1\"", "[\"gra-client-1\"");
    assert!(spec::from_toml(&misspelt).is_err());

    draft.service = ServiceKind::Edumeet3;
    assert!(draft.to_toml().is_err());
}

#[test]
fn each_component_of_edumeet_4_has_its_own_upstreams() {
    let instances = vec![
        group("gra=10.1.0.1:8443,10.1.0.1:8445"),
        group("sbg=10.2.0.1:8443"),
    ];
    let text = SpecDraft {
        service: ServiceKind::Edumeet4,
        instances,
        ..draft()
    }
    .to_toml()
    .unwrap();

    let spec = spec::from_toml(&text).unwrap();
    let addresses = |route: &str| {
        let route = spec
            .routes
            .iter()
            .find(|known| known.name.as_str() == route)
            .unwrap();
        route
            .upstreams
            .iter()
            .map(|name| spec.upstream(name).unwrap().address.as_str())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        addresses("signalling"),
        ["10.1.0.1:8443", "10.1.0.1:8445", "10.2.0.1:8443"]
    );
    assert_eq!(addresses("management"), ["10.1.0.1:3030", "10.2.0.1:3030"]);
    assert_eq!(addresses("client"), ["10.1.0.1:8081", "10.2.0.1:8081"]);

    let warnings = spec::validate::warnings(&spec);
    assert!(
        warnings
            .iter()
            .all(|warning| warning.key.ends_with("tls.verify")),
        "{warnings:?}"
    );
}

#[test]
fn errors_name_the_inconsistent_option() {
    let error_after = |change: &dyn Fn(&mut SpecDraft)| {
        let mut draft = draft();
        change(&mut draft);
        draft.to_toml().unwrap_err().to_string()
    };
    assert!(
        error_after(&|draft| draft.instances[0].site = "rbx".parse().unwrap())
            .contains("no --site rbx")
    );
    assert!(error_after(&|draft| draft.announced.truncate(1)).contains("--announce sbg="));

    let floating = |draft: &mut SpecDraft, change: &dyn Fn(&mut FloatingIpDraft)| {
        change(draft.floating.as_mut().unwrap());
    };
    let provider = ProviderKind::Ovh;
    assert!(
        error_after(&|draft| floating(draft, &|ip| ip.provider = provider))
            .contains("--server gra=")
    );
    assert!(
        error_after(&|draft| floating(draft, &|ip| ip.interface = None)).contains("--interface")
    );
    assert!(
        error_after(&|draft| draft.redis = Some("redis://a\"b".to_owned())).contains("--redis")
    );

    for wrong in ["gra", "gra=", "gra=10.1.0", "Gra=10.1.0.1", "gra=10.1.0.1,"] {
        assert!(wrong.parse::<SiteValues<IpAddr>>().is_err(), "{wrong}");
    }
}

#[test]
fn a_tcp_service_gets_one_route_for_each_port() {
    let mut tcp = SpecDraft {
        service: ServiceKind::Tcp,
        instances: vec![
            group("gra=10.1.0.1:8080,10.1.0.1:80"),
            group("sbg=10.2.0.1:80"),
        ],
        announced: Vec::new(),
        ..draft()
    };
    assert_eq!(tcp.to_toml(), Err(DraftError::NeedlessHttp));

    tcp.redis = None;
    let spec = spec::from_toml(&tcp.to_toml().unwrap()).unwrap();
    let routes = spec
        .tcp_routes
        .iter()
        .map(|it| (it.port, it.upstreams.len()));
    assert_eq!(routes.collect::<Vec<_>>(), [(80, 2), (8_080, 1)]);
    assert!(spec.routes.is_empty() && !spec.media.enabled);

    tcp.instances.clear();
    let spec = spec::from_toml(&tcp.to_toml().unwrap()).unwrap();
    assert_eq!(spec.floating_ips[0].ports, [SPARE_HTTP_PORT]);

    tcp.floating = None;
    assert_eq!(tcp.to_toml(), Err(DraftError::NoFloatingIp));
}

#[test]
fn a_plain_web_service_gets_no_settings_for_meetings() {
    let web = SpecDraft {
        cluster: "shop".parse().unwrap(),
        service: ServiceKind::Web,
        https: vec!["shop.example.org".to_owned()],
        acme_directory: Some("https://acme.example.org/directory".to_owned()),
        redis: None,
        ..draft()
    };
    assert_eq!(web.to_toml(), Err(DraftError::NeedlessAnnouncement));

    let text = SpecDraft {
        announced: Vec::new(),
        ..web
    }
    .to_toml()
    .unwrap();
    assert!(
        ["meet", "room", "announce", "socket.io"]
            .iter()
            .all(|word| !text.contains(word)),
        "{text}"
    );

    let spec = spec::from_toml(&text).unwrap();
    assert_eq!(spec::validate::warnings(&spec), []);
    assert_eq!(
        spec.acme.unwrap().directory,
        "https://acme.example.org/directory"
    );
}
