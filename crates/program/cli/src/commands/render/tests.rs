//! Renders the example configuration. End-to-end tests check that `nft` and Node accept the output.

use super::arguments::RenderArguments;
use super::*;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/example");

fn known(with_node: bool) -> RenderInput {
    let config = with_node.then(|| Path::new(EXAMPLE).join("node.toml"));
    let cluster = Some(Path::new(EXAMPLE).join("cluster.toml"));
    RenderInput::read(&RenderArguments {
        cluster,
        config,
        output: None,
    })
    .unwrap()
}

#[test]
fn an_instance_gets_its_own_ports_and_node_settings() {
    for with_node in [false, true] {
        let known = known(with_node);
        let mut ports = Vec::new();

        for upstream in &known.spec.upstreams {
            let text = config_js::render(&known, upstream).unwrap().text;
            let is_open = |line: &&str| {
                line.split('%')
                    .nth(1)
                    .is_some_and(|word| word.chars().all(char::is_uppercase))
            };
            assert_eq!(
                text.lines().find(is_open),
                None,
                "a placeholder was not filled in"
            );

            assert!(
                text.contains(&format!("\"/run/twinsite/announced/{}\"", upstream.name)),
                "{text}"
            );
            assert!(
                text.contains("{\"host\":\"127.0.0.1\",\"port\":7103}"),
                "{text}"
            );
            assert!(
                text.contains("{\"host\":\"10.3.0.9\",\"port\":6379}"),
                "{text}"
            );

            let first = text
                .lines()
                .find(|line| line.contains("const MEDIA_PORTS"))
                .unwrap()
                .to_owned();
            assert!(!ports.contains(&first), "{first}");
            ports.push(first);
        }
    }
}

#[test]
fn an_instance_uses_the_endpoint_of_its_host_and_not_the_store() {
    let mut known = known(true);
    let endpoint = twinsite_node_config::config::RedisEndpointConfig {
        sentinel_username_file: None,
        sentinel_password_file: None,
        sentinel_tls: false,
        listen: "127.1.0.1:6399".parse().unwrap(),
        socket: None,
    };
    known.node.as_mut().unwrap().redis = Some(endpoint);

    let text = config_js::render(&known, &known.spec.upstreams[0])
        .unwrap()
        .text;
    assert!(
        text.contains("const REDIS = {\"host\":\"127.1.0.1\",\"port\":6399};"),
        "{text}"
    );
}

#[test]
fn units_have_the_paths_of_the_host() {
    let mut known = known(true);
    known.node.as_mut().unwrap().data = "/srv/twinsite".into();
    known.config_file = Some("/srv/node.toml".into());
    known.spec.media.forward = true;

    let files = systemd::render(&known, &known.host("gra-1").unwrap());
    let [guardian, node, settings] = &files[..] else {
        panic!("{}", files.len())
    };

    for unit in [guardian, node] {
        assert!(
            unit.text.contains("--config /srv/node.toml"),
            "{}",
            unit.text
        );
        assert!(
            unit.text.contains("ReadWritePaths=/srv/twinsite"),
            "{}",
            unit.text
        );
    }

    assert!(
        settings.text.ends_with("net.ipv4.ip_forward = 1\n"),
        "{}",
        settings.text
    );
}

#[test]
fn paths_in_units_are_quoted() {
    let mut known = known(true);
    known.node.as_mut().unwrap().data = "/srv/my 100% \"data\"".into();
    known.config_file = Some("/srv/$(id) %h.toml".into());
    let unit = systemd::render(&known, &known.host("gra-1").unwrap())
        .remove(1)
        .text;
    for line in [
        r#"ReadWritePaths="/srv/my 100%% \"data\"""#,
        "ConditionPathExists=/srv/$(id) %%h.toml",
        r#"ExecStart=/usr/bin/twinsite node --config "/srv/$$(id) %%h.toml" --log json"#,
    ] {
        assert!(
            unit.lines().any(|written| written == line),
            "{line} is missing in {unit}"
        );
    }
}

#[test]
fn only_a_restartable_instance_gets_a_polkit_rule() {
    let mut known = known(true);
    let files = |known: &RenderInput| systemd::render(known, &known.host("gra-meet-1").unwrap());
    assert_eq!(files(&known).len(), 1);

    known.node.as_mut().unwrap().instances[0].restart =
        Some("systemctl restart a".to_owned().try_into().unwrap());
    let files = files(&known);
    assert!(
        files[0]
            .text
            .contains("node dist/server.js' /run/twinsite/announced/gra-meet-1\n"),
        "{}",
        files[0].text
    );
    assert!(
        files[1].text.contains("\"meeting-gra-meet-1.service\""),
        "{}",
        files[1].text
    );
}

#[test]
fn every_node_is_found_by_prometheus() {
    let text = prometheus::render(&known(false)).text;
    for (node, target) in [("gra-1", "10.1.0.1:7102"), ("wit-1", "10.3.0.1:7102")] {
        assert!(
            text.contains(&format!("[\"{target}\"]")) && text.contains(&format!("\"{node}\"")),
            "{text}"
        );
    }
}

#[test]
fn an_unknown_name_lists_the_known_ones() {
    let known = known(false);
    let error = known.upstream("gra-1").err().unwrap().to_string();
    assert!(
        error.contains("no upstream `gra-1`") && error.contains("gra-meet-1"),
        "{error}"
    );
}

#[test]
fn a_firewall_names_its_include_line_and_the_redis_port() {
    let mut known = known(false);
    let node = known.spec.nodes[0].name.clone();
    let address = "10.1.0.1:6380".parse().unwrap();
    known.spec.redis.servers = vec![twinsite_model::spec::RedisServerSpec {
        node: node.clone(),
        address,
    }];

    let Fragment { path, text } =
        firewall::render(&known, &known.host(node.as_str()).unwrap(), false).unwrap();
    assert!(
        text.contains(&format!("#   include \"{}\"\n", path.display())),
        "{text}"
    );
    assert!(text.contains("tcp dport 6380 accept"), "{text}");
}

#[test]
fn a_firewall_closes_every_internal_port_of_its_host() {
    let mut known = known(true);
    let node = known
        .spec
        .node_named(&known.local_name().unwrap().parse().unwrap())
        .unwrap()
        .clone();
    let address = (node.peer.ip(), 6_380).into();
    known.spec.redis.servers = vec![twinsite_model::spec::RedisServerSpec {
        node: node.name.clone(),
        address,
    }];
    known.spec.upstreams[0].address = format!("{}:3443", node.peer.ip());

    let text = firewall::render(&known, &known.host(node.name.as_str()).unwrap(), false)
        .unwrap()
        .text;
    let closed = text
        .lines()
        .filter(|line| line.contains("@nodes4") && line.ends_with("drop"));
    let ports: Vec<_> = closed
        .filter_map(|line| line.split_whitespace().nth(2))
        .collect();
    assert_eq!(ports, ["7100", "7102", "6380", "3443"], "{text}");
}

#[test]
fn a_firewall_never_closes_the_port_of_ssh() {
    let mut known = known(true);
    let host = known.spec.nodes[0].peer.ip();
    known.spec.upstreams[0].address = format!("{host}:22");

    let rules = firewall::render(&known, &known.host("gra-1").unwrap(), true).unwrap();
    assert!(!rules.text.contains("dport 22 "), "{}", rules.text);
    assert!(rules.text.contains(&format!("# Left open: {host}:22")));
}

#[test]
fn a_port_of_the_floating_ip_is_open_only_at_that_address() {
    use twinsite_model::spec::{ProxyProtocol, UpstreamProtocol};

    let mut known = known(true);
    let host = known.spec.nodes[0].peer.ip();
    known.spec.floating_ips[0].ports.push(25);
    known.spec.upstreams[0].address = format!("{host}:25");
    known.spec.upstreams[0].protocol = UpstreamProtocol::Tcp;
    let rules = |known: &RenderInput, name| {
        firewall::render(known, &known.host(name).unwrap(), false)
            .unwrap()
            .text
    };
    let left_open = format!("# Left open: {host}:25 of `gra-meet-1`");
    assert!(rules(&known, "gra-1").contains(&left_open));

    known.spec.upstreams[0].proxy_protocol = Some(ProxyProtocol::V1);
    let floating = known.spec.floating_ips[0].address.unwrap();
    for name in ["gra-1", "gra-meet-1"] {
        let text = rules(&known, name);
        let accepts = text.find(&format!("ip daddr {floating} tcp dport 25 accept"));
        let drops = text.find("tcp dport 25 ip saddr != @nodes4 drop");
        assert!(accepts.is_some() && accepts < drops, "{text}");
        assert!(!text.contains(&left_open), "{text}");
    }
}

#[test]
fn only_the_units_that_a_program_controls_get_a_polkit_rule() {
    let mut known = known(true);
    let command = |text: &str| text.to_owned().try_into().ok();
    known.node.as_mut().unwrap().program = Some(twinsite_node_config::config::ProgramConfig {
        check: command("systemctl is-active ssh"),
        on_change: command("systemctl restart coturn"),
    });

    let mut files = systemd::render(&known, &known.host("gra-1").unwrap());
    files.retain(|file| file.path.starts_with("/etc/polkit-1"));
    assert_eq!(files.len(), 1);
    assert!(files[0].text.contains(r#"== "coturn.service""#));
}
