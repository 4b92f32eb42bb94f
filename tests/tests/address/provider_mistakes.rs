//! An operator's mistakes at a strict provider: a wrong secret and a wrong server. After the
//! correction, the next move works, and no node has broken a limit.

use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_model::spec::{self, ProviderKind, ServerName};
use twinsite_provider_simulator::{Config, ScheduledApiFault, SimulatedProvider, Simulator};
use twinsite_tests::{PersistentLab, in_namespace, lab_is_possible, retry};

const SOON: Duration = Duration::from_secs(60);
const NODES: [&str; 5] = ["gra-1", "gra-2", "sbg-1", "sbg-2", "wit-1"];

/// Starts the simulator in the clients' namespace, which all hosts reach. Returns it with its
/// runtime.
fn start_simulator(
    lab: &PersistentLab,
    api: SimulatedProvider,
) -> (Simulator, tokio::runtime::Runtime) {
    let server = |number| {
        format!(
            "[[server]]\nname = '192.0.2.{number}'\nip = '192.0.2.{number}'\nnumber = {number}\n"
        )
    };

    let rest = "[[address]]\n\
         block = '198.51.100.7'\n\
         routed_to = '192.0.2.5'\n\
         [[ovh.key]]\n\
         application_key = 'AK'\n\
         application_secret = 'AS'\n\
         consumer_key = 'right'\n\
         [[ovh.key]]\n\
         application_key = 'AK'\n\
         application_secret = 'AS'\n\
         consumer_key = 'wrong'\n\
         expires_after = '1ms'\n\
         [robot]\n\
         password = 'right'\n";
    let mut config: Config = format!(
        "time_scale = 20\n{}{rest}",
        [1, 2, 3, 4, 5].map(server).concat()
    )
    .parse()
    .unwrap();

    in_namespace(&lab.namespace("clients"), move || {
        let shown = std::process::Command::new("ip")
            .args(["-oneline", "-4", "address", "show", "br0"])
            .output()
            .unwrap();
        let shown = String::from_utf8(shown.stdout).unwrap();
        let gateway = shown
            .split_whitespace()
            .nth(3)
            .unwrap()
            .split('/')
            .next()
            .unwrap();
        config.listen = SocketAddr::new(gateway.parse().unwrap(), 0);

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        (
            runtime
                .block_on(Simulator::start(api, config, None))
                .unwrap(),
            runtime,
        )
    })
}

/// Applies a specification with the routed address. The servers' addresses are in the network
/// `servers`.
fn apply(lab: &PersistentLab, provider: ProviderKind, servers: &str) {
    let mut spec = spec::from_toml(&lab.ask(&["spec", "show"]).out).unwrap();
    for (number, node) in (1..).zip(spec.nodes.iter_mut().filter(|node| node.kind.may_own())) {
        node.provider_server = Some(ServerName::new(format!("{servers}.{number}")).unwrap());
    }
    spec.floating_ips.with_spares_mut().truncate(1);

    let mut ip = spec.floating_ips[0].clone();
    ip.name = "routed".parse().unwrap();
    ip.address = "198.51.100.7".parse().ok();
    ip.ports = vec![8080];
    ip.provider = provider;
    ip.interface = Some("lo".to_owned().try_into().unwrap());
    spec.floating_ips.push(ip);
    lab.apply(&spec);
}

/// Waits until a condition holds for the provider status of all five nodes.
#[track_caller]
fn wait_for_nodes(lab: &PersistentLab, what: &str, wanted: impl Fn(&Value) -> bool) {
    lab.wait(what, |status| {
        let routed = status["floating_ips"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|ip| ip["name"] == "routed");
        routed
            .and_then(|ip| ip["provider"].as_array())
            .is_some_and(|nodes| nodes.len() == 5 && nodes.iter().all(&wanted))
    });
}

fn mistakes_cost_no_move(api: SimulatedProvider, provider: ProviderKind, keys: &str) {
    if !lab_is_possible() {
        return;
    }
    let lab = PersistentLab::up(
        &format!("m{}", &api.as_str()[..3]),
        &["--instances-per-site", "1", "--profile", "wan"],
        &[],
    );
    let (simulator, _runtime) = start_simulator(&lab, api);
    let write = |file: &str, text: &str| fs::write(lab.directory().join(file), text).unwrap();
    write("provider.pem", simulator.authority());
    write("application", "AS");
    write("secret", "wrong");
    for node in NODES {
        let file = format!("{node}/node.toml");
        let section = format!(
            "[provider.{}]\nendpoint = '{}'\nca_file = '../provider.pem'\n{keys}\n",
            api.as_str(),
            simulator.url()
        );
        write(
            &file,
            &format!(
                "{}\n{section}",
                fs::read_to_string(lab.directory().join(&file)).unwrap()
            ),
        );
        lab.done("kill", &[node]);
        lab.done("start", &[node]);
    }
    let failure = |node: &Value| node["trouble"].as_str().unwrap_or_default().to_owned();

    apply(&lab, provider, "203.0.113");
    wait_for_nodes(&lab, "the wrong secret is reported", |node| {
        failure(node).contains("assword") || failure(node).contains("expired")
    });
    if api == SimulatedProvider::HetznerRobot {
        assert_eq!(
            simulator.view().calls,
            5,
            "each host has tried the password once"
        );
    }
    let rejected = simulator.view().refused;
    write("secret", "right");
    wait_for_nodes(&lab, "the wrong server is reported", |node| {
        failure(node).contains("203.0.113.")
    });
    retry("a rejected move", SOON, || {
        if simulator.view().refused > rejected {
            Ok(())
        } else {
            Err("none")
        }
    });
    apply(&lab, provider, "192.0.2");
    wait_for_nodes(&lab, "the first move", |node| {
        node["node"].is_string() && node["trouble"].is_null()
    });
    let is_at_sbg_1 = simulator.view().tasks[0]
        .to
        .as_ref()
        .is_some_and(|to| to.as_str() == "192.0.2.3");
    let other = if is_at_sbg_1 { "gra-1" } else { "sbg-1" };
    retry("a switchover", SOON, || {
        let output = lab.ask(&["switchover", "--ip", "routed", "--to", other]);
        // The lab's network has no route to this address, so no node can verify it from outside.
        if output.out.contains("unverified") {
            Ok(())
        } else {
            Err(output.out + &output.err)
        }
    });
    wait_for_nodes(&lab, "the second move", |node| {
        node["node"] == other && node["busy"] == false
    });
    assert_eq!(
        (simulator.view().tasks.len(), simulator.view().over_limit),
        (2, 0)
    );

    if api == SimulatedProvider::Ovh {
        let back = if is_at_sbg_1 { "sbg-1" } else { "gra-1" };
        assert_failed_task_is_shown(&lab, &simulator, back);
    }
}

/// OVH accepts a move to `node`, and fails it afterwards.
fn assert_failed_task_is_shown(lab: &PersistentLab, simulator: &Simulator, node: &str) {
    let fault = ScheduledApiFault::from_words("task-ends", &["how=customer-error".to_owned()]);
    simulator.fault(fault.unwrap()).unwrap();
    lab.ask(&["switchover", "--ip", "routed", "--to", node, "--no-wait"])
        .assert_success();

    retry("the task's comment in the status", SOON, || {
        let status = lab.ask(&["status"]).out;
        if status.contains("customerError, Simulated fault") {
            Ok(())
        } else {
            Err(status)
        }
    });
}

#[test]
fn an_expired_key_and_a_wrong_server_cost_no_move_at_ovh() {
    let keys = "application_key = 'AK'\n\
         application_secret_file = '../application'\n\
         consumer_key_file = '../secret'";
    mistakes_cost_no_move(SimulatedProvider::Ovh, ProviderKind::Ovh, keys);
}

#[test]
fn a_wrong_password_and_a_wrong_server_cost_no_move_at_hetzner() {
    let keys = "user = '#ws+simulator'\npassword_file = '../secret'";
    mistakes_cost_no_move(
        SimulatedProvider::HetznerRobot,
        ProviderKind::HetznerRobot,
        keys,
    );
}
