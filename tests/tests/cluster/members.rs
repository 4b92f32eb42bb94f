//! Removing members: the quorum always survives, and a removed node loses all access.

use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_lab::layout::METRICS_PORT;
use twinsite_lab::wan::LinkShape;
use twinsite_model::{NodeName, Profile};
use twinsite_tests::{CommandOutput, TestCluster, http_ok, owner, run, wait_until};

const SOON: Duration = Duration::from_secs(60);

fn name(node: &str) -> NodeName {
    NodeName::new(node).unwrap()
}

fn members(lab: &TestCluster) -> Vec<Value> {
    let output = lab.ask(&["members", "list", "--json"]);
    if output.code == 0 {
        output.json().as_array().unwrap().clone()
    } else {
        Vec::new()
    }
}

/// Runs a command with a node's certificate.
fn ask_as(lab: &TestCluster, node: &str, arguments: &[&str]) -> CommandOutput {
    let folder = lab.cluster.directory();
    let client = fs::read_to_string(folder.join("client.toml")).unwrap();
    let own = client.replace("operator.", &format!("{node}/node."));
    let file = folder.join(format!("{node}.toml"));
    fs::write(&file, own).unwrap();
    run(&[arguments, &["--client", &file.display().to_string()]].concat())
}

fn is_ready(lab: &TestCluster, node: &str) -> bool {
    let place = lab
        .cluster
        .layout()
        .nodes
        .iter()
        .find(|place| place.name.as_str() == node)
        .unwrap();
    http_ok(SocketAddr::new(place.ip, METRICS_PORT), "/ready")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_in_use_is_refused_and_a_withdrawn_certificate_is_shut_out() {
    let lab = TestCluster::start_with(StoreChoice::Embedded, Profile::Wan).await;
    let fragment = lab.cluster.directory().join("copied.toml");
    let copied = "[[node]]\n\
         id = 1\n\
         name = \"gra-3\"\n\
         site = \"gra\"\n\
         peer = \"127.0.0.1:1\"\n\
         api = \"127.0.0.1:2\"\n\
         http = [\"127.0.0.1:3\"]\n";
    fs::write(&fragment, copied).unwrap();
    let refused = lab.ask(&["members", "add", &fragment.display().to_string()]);
    refused.assert_one_line(&["id 1 is gra-1: give the new node an id that was never used"]);

    let serial = |node: &str| {
        let listed = lab.ask(&["credentials", "list", "--json"]).json();
        let found = listed
            .as_array()
            .unwrap()
            .iter()
            .find(|one| one["note"] == format!("in use by {node}"))
            .cloned();
        found.map(|one| one["serial"].as_str().unwrap().to_owned())
    };
    wait_until("all certificates are reported", SOON, || {
        serial("wit-1").is_some()
    });
    let serial = serial("wit-1").unwrap();
    lab.ask(&["credentials", "withdraw", &serial])
        .assert_one_line(&["wit-1 uses this certificate now"]);
    lab.ask(&["credentials", "withdraw", &serial[..serial.len() - 1]])
        .assert_one_line(&["no known certificate", "--force"]);
    lab.ask(&["credentials", "withdraw", "ada", "--force"])
        .assert_one_line(&["known name", "--folder"]);
    // Succeeds only after every node has reported support for the format.
    wait_until("the withdrawal", SOON, || {
        lab.ask(&[
            "credentials",
            "withdraw",
            &serial,
            "--force",
            "--reason",
            "a test",
        ])
        .code
            == 0
    });
    ask_as(&lab, "wit-1", &["status"]).assert_one_line(&["was withdrawn by admin demo"]);
    wait_until("wit-1 is shut out", SOON, || {
        members(&lab)
            .iter()
            .any(|member| member["name"] == "wit-1" && member["heard"] == false)
    });
    lab.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_removal_names_the_unreachable_voters() {
    let lab = TestCluster::start_with(StoreChoice::Embedded, Profile::Wan).await;
    // Clients try this node first.
    wait_until("gra-1 leads", SOON, || {
        lab.ask(&["members", "lead", "gra-1"]).code == 0
    });

    let (gra, others) = lab.cluster.layout().sites.split_first().unwrap();
    for other in others {
        for (from, to) in [(gra, other), (other, gra)] {
            lab.cluster
                .set_link(
                    from,
                    to,
                    LinkShape {
                        cut: true,
                        ..LinkShape::default()
                    },
                )
                .unwrap();
        }
    }

    lab.wait("the failover", SOON, |status| {
        owner(status).is_some_and(|owner| owner.starts_with("sbg"))
    });
    let refused = lab.ask(&["members", "remove", "sbg-2"]);
    refused.assert_one_line(&[
        "lose its quorum",
        "heard are: sbg-1, wit-1. Not heard: gra-1, gra-2;",
    ]);
    lab.stop().await;
}

mod sample {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_removal_keeps_the_quorum_and_revokes_access() {
        let mut lab = TestCluster::start_with(StoreChoice::Embedded, Profile::Wan).await;
        assert!(is_ready(&lab, "gra-2"));

        // The node keeps running after its removal. Its certificate is valid, but no longer grants
        // access.
        ask_as(&lab, "gra-2", &["pause", "--for", "1m"]).assert_success();
        assert_eq!(lab.ask(&["resume"]).code, 0);
        lab.ask(&["members", "remove", "gra-2"]).assert_success();
        assert!(
            members(&lab).iter().all(|member| member["name"] != "gra-2"),
            "the command returned before it was done"
        );
        for command in [
            &["pause", "--for", "1m"][..],
            &["switchover", "--to", "sbg"],
            &["status"],
        ] {
            ask_as(&lab, "gra-2", command).assert_one_line(&["was removed from the cluster"]);
        }
        wait_until("the removed node is not ready", SOON, || {
            !is_ready(&lab, "gra-2")
        });
        let log = lab.cluster.log(&TestCluster::node(&name("gra-2")));
        wait_until("the removed node logs the remedy", SOON, || {
            fs::read_to_string(&log)
                .unwrap()
                .contains("removed from the cluster: stop this node")
        });

        // One of the four remaining nodes is lost. Only removals that keep a quorum are allowed.
        lab.cluster
            .kill(&TestCluster::node(&name("sbg-2")))
            .await
            .unwrap();
        wait_until("sbg-2 is not heard", SOON, || {
            members(&lab)
                .iter()
                .any(|member| member["name"] == "sbg-2" && member["heard"] == false)
        });
        let output = lab.ask(&["members", "remove", "wit-1"]);
        assert_eq!(output.code, 0, "three remain, and two report: {output:?}");
        let refused = lab.ask(&["members", "remove", "sbg-1"]);
        refused.assert_one_line(&[
            "sbg-1 cannot be removed",
            "lose its quorum",
            "Not heard: sbg-2",
        ]);
        lab.ask(&["members", "remove", "sbg-2"]).assert_success();

        // Remove the address's owner, which is also the leader.
        let status = lab.wait("an owner", SOON, |status| owner(status).is_some());
        let gone = owner(&status).unwrap();
        lab.ask(&["members", "lead", &gone]);
        lab.ask(&["members", "remove", &gone]).assert_success();
        lab.wait("another owner", SOON, |status| {
            owner(status).is_some_and(|owner| owner != gone)
        });
        let left = members(&lab);
        assert_eq!(left.len(), 1, "{left:?}");
        lab.stop().await;
    }
}
