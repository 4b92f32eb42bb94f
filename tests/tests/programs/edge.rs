//! Forwarding by a node without a vote, in a cluster that `twinsite init` made.

use super::SOON;
use serde_json::Value;
use std::fs;
use std::process::{Child, Command, Stdio};
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::layout::Layout;
use twinsite_lab::process::LoopbackBlock;
use twinsite_model::Profile;
use twinsite_model::spec::{self, NodeKind};
use twinsite_tests::{program, retry, run, run_command};

struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn an_edge_node_forwards_only_within_its_own_role() {
    let block = LoopbackBlock::claim().unwrap();
    let home = tempfile::tempdir().unwrap();
    let mut spec = Layout::paired(
        block.number(),
        Profile::Wan,
        &ClusterShape::default(),
        StoreChoice::Embedded,
    )
    .spec();
    spec.nodes[1].kind = NodeKind::Edge;

    let file = home.path().join("any-name.toml");
    let folder = home.path().join("meet");
    fs::write(&file, spec::to_toml(&spec).unwrap()).unwrap();
    let [file_name, folder_name] = [&file, &folder].map(|path| path.to_str().unwrap());
    run(&["init", "--spec", file_name, "--out", folder_name]).assert_success();
    run(&[
        "credentials",
        "issue",
        "eva",
        "--role",
        "admin",
        "--folder",
        folder_name,
    ])
    .assert_success();

    let mut daemons = Vec::new();
    for node in &spec.nodes {
        let config = folder.join(format!("hosts/{}/node.toml", node.name));
        fs::write(
            &config,
            fs::read_to_string(&config)
                .unwrap()
                .replace("/var/lib/twinsite", "data"),
        )
        .unwrap();

        for daemon in ["guardian", "node"]
            .into_iter()
            .filter(|daemon| *daemon == "node" || node.kind.may_own())
        {
            let mut command = Command::new(program());
            daemons.push(Daemon(
                command
                    .args([daemon, "--config"])
                    .arg(&config)
                    .stderr(Stdio::null())
                    .spawn()
                    .unwrap(),
            ));
        }
    }

    let call = |node: usize, method: &str| -> Value {
        let mut curl = Command::new("curl");
        curl.current_dir(folder.join("people/eva"));
        curl.args([
            "-s",
            "--noproxy",
            "*",
            "--cacert",
            "ca.pem",
            "--cert",
            "client.pem",
            "--key",
            "client.key",
            "--json",
        ]);

        let body = if method == "ApplySpec" {
            serde_json::json!({ "spec_json": String::from_utf8(spec::to_json(&spec)).unwrap() })
        } else {
            serde_json::json!({})
        };
        curl.arg(body.to_string()).arg(format!(
            "https://{}/twinsite.v1.MaintenanceService/{method}",
            spec.nodes[node].api
        ));
        serde_json::from_str(&run_command(curl).out).unwrap_or_default()
    };

    let succeeds = |node, method| {
        retry(method, SOON, || {
            let response = call(node, method);
            response["revision"].as_u64().ok_or(response.to_string())
        })
    };
    succeeds(1, "Pause");
    succeeds(4, "ApplySpec");

    let error = call(1, "ApplySpec")["error"].take();
    assert!(
        error["reason"] == "NOT_LEADER" && error["metadata"]["leader_api"].is_string(),
        "{error}"
    );
}
