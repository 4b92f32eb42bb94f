//! A withdrawal after a renewal costs nothing. A removed host loses its connections, and gets no
//! command.

use super::SOON;
use super::hosts::{DESK, are_possible};
use super::traffic::{Connection, connect, get};
use super::two_sites::{GRA, SBG, TwoSites, WITNESS};
use serde_json::Value;
use std::io::ErrorKind;
use std::time::Duration;
use twinsite_tests::{all_are_reporting, in_namespace, owner, retry};

fn open_tunnel(sites: &TwoSites) -> Connection {
    let mut tunnel = in_namespace(&sites.0.namespace(DESK), || {
        retry("a connection", SOON, connect)
    });
    tunnel
        .get_ref()
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    get(&mut tunnel, "/tunnel", 101).unwrap();
    tunnel
}

fn wait_until_carried(sites: &TwoSites, count: u32) -> Value {
    sites.wait("gra-1 carries the tunnels", |status| {
        status["nodes"][0]["carried_connections"] == count
            && status["headline"]["severity"] == "good"
    })
}

/// Returns the serial numbers that the nodes use.
fn serials(sites: &TwoSites) -> Vec<String> {
    let listed = sites.ask(&["credentials", "list", "--json"]).json();
    let in_use = listed
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["note"].as_str().unwrap().starts_with("in use"));
    in_use
        .map(|it| it["serial"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn kept_connections_outlast_a_renewal_and_end_with_their_keeper() {
    if !are_possible() {
        return;
    }
    let sites = TwoSites::new(|_| ()).serving();
    // One tunnel is in a former process, and one in the running node.
    let mut tunnels = vec![open_tunnel(&sites)];
    sites.0.run(GRA, "systemctl reload twinsite-node");
    wait_until_carried(&sites, 1);
    let modes = sites.0.run(
        GRA,
        "stat -c %a /var/lib/twinsite/node.sock /var/lib/twinsite/guardian.sock",
    );
    assert_eq!(
        modes, "600\n600\n",
        "only the node's user may reload it, or speak for it"
    );
    sites.switch_to("gra");
    tunnels.push(open_tunnel(&sites));
    sites.switch_to("sbg");
    let token = |status: &Value| status["floating_ips"][0]["owner"]["token"].clone();
    let before = token(&wait_until_carried(&sites, 2));
    let old = serials(&sites);
    assert_eq!(old.len(), 3);

    // The witness misses a withdrawal, and returns with its old state.
    let withdraw =
        |serial: &String| format!("twinsite credentials withdraw {serial} --folder meet");
    let withdrawals: Vec<_> = old.iter().map(withdraw).collect();
    sites.0.run(
        DESK,
        &format!(
            "twinsite credentials renew --folder meet; {}",
            withdrawals[..2].join("; ")
        ),
    );
    sites.0.run(WITNESS, "systemctl stop twinsite-node");
    let output = sites.0.run(DESK, &withdrawals[2]);
    assert!(!output.contains("cut off"), "{output}");
    sites.wait("the witness is missed", |status| !all_are_reporting(status));
    let refused = sites.ask(&["credentials", "withdraw", "gra-1", "--force"]);
    refused.assert_one_line(&["the quorum needs its vote", "members remove"]);
    sites.0.run(
        WITNESS,
        "systemctl enable --now twinsite-guardian twinsite-node",
    );
    assert_eq!(token(&wait_until_carried(&sites, 2)), before);
    for tunnel in &mut tunnels {
        get(tunnel, "/", 200).expect("a renewal closes no connection");
    }

    sites.0.run(
        DESK,
        "twinsite credentials issue ada --role admin --folder meet",
    );
    let output = sites
        .ask(&["members", "remove", "gra-1"])
        .assert_success()
        .out;
    assert!(
        output.contains("gra-1 carried 2 connections: they are reset"),
        "{output}"
    );
    assert!(
        sites
            .0
            .run(DESK, "cat meet/exclusions.toml")
            .contains("gra-1"),
        "also for the first endpoint"
    );
    for tunnel in &mut tunnels {
        let kind = retry("the reset", SOON, || {
            get(tunnel, "/", 200).err().ok_or("it responds")
        })
        .kind();
        assert!(
            matches!(kind, ErrorKind::ConnectionReset | ErrorKind::BrokenPipe),
            "{kind}"
        );
    }

    // Ada's client file has not heard of the removal, and its first endpoint is the removed host.
    let as_ada = "--client meet/people/ada/client.toml";
    let status: Value = serde_json::from_str(
        &sites
            .0
            .run(DESK, &format!("twinsite status --json {as_ada}")),
    )
    .unwrap();
    assert_eq!(owner(&status).unwrap(), "sbg-1");
    let known = sites.0.run(DESK, "cat meet/people/ada/client.toml.members");
    assert!(
        known.contains(&format!("former {GRA}:7101\nremoved 1\n")) && known.contains(SBG),
        "{known}"
    );
    let output = sites
        .ask(&["credentials", "withdraw", "gra-1"])
        .assert_success()
        .out;
    assert!(output.contains("its holder is node gra-1"), "{output}");

    // The files of the removed host follow its name to another address.
    let output = sites.0.run(
        DESK,
        &format!("twinsite members add --site gra --address {DESK} --folder meet"),
    );
    assert!(output.contains("gra-1 has the id 4"), "{output}");
    let settings = || sites.0.run(DESK, "cat meet/hosts/gra-1/node.toml");
    assert!(
        settings().contains(&format!("{DESK}:7102")),
        "{}",
        settings()
    );
    // A replacement that has not started yet takes a corrected address.
    sites
        .0
        .run(DESK, "twinsite members replace gra-1 --address 10.9.9.9");
    assert!(settings().contains("10.9.9.9:7102"), "{}", settings());
    assert!(
        sites
            .0
            .run(DESK, &format!("twinsite members list {as_ada}"))
            .contains("10.9.9.9:7100")
    );
    let serial = sites
        .0
        .run(DESK, &format!("twinsite credentials withdraw ada {as_ada}"));
    let serial = serial.split(' ').next().unwrap();
    assert!(
        sites
            .0
            .run(DESK, "cat meet/exclusions.toml")
            .contains(serial),
        "also for the caller's own"
    );
}
