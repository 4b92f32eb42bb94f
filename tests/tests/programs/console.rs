//! The console in a real browser, and `twinsite top` in a terminal.
#![allow(clippy::print_stdout, reason = "a test prints what it measured")]

use super::{SOON, cluster};
use serde_json::{Map, json};
use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;
use twinsite_tests::{
    TestCluster, installed_scripts, owner, program, require, retry, run_command, time_limit,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_follows_a_move_and_restores_the_terminal() {
    let lab = cluster().await;
    let folder = lab.cluster.directory();
    let before = owner(&lab.status().unwrap()).unwrap();
    assert_eq!(
        lab.ask(&["top", "--json"]).assert_success().json()["addresses"][0]["owner_node"],
        before
    );

    let line = format!(
        "stty rows 50 cols 100; '{}' top --client client.toml",
        program().display()
    );
    let mut terminal = Command::new("script");
    terminal
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .current_dir(folder);

    let mut terminal = terminal
        .stdin(Stdio::piped())
        .stdout(File::create(folder.join("screen")).unwrap())
        .spawn()
        .unwrap();
    let shows = |text: &str| {
        retry(text, SOON, || {
            let screen = fs::read_to_string(folder.join("screen")).unwrap_or_default();
            screen.contains(text).then_some(()).ok_or(screen)
        });
    };

    shows("Served, and ready to fail over");
    lab.ask(&["switchover"]).assert_success();
    shows(&format!(
        "switchover from {before} to {}",
        owner(&lab.status().unwrap()).unwrap()
    ));
    terminal.stdin.as_mut().unwrap().write_all(b"q").unwrap();
    shows("\u{1b}[?1049l");
    assert!(terminal.wait().unwrap().success());
    lab.stop().await;
}

mod sample {
    use super::*;

    /// The browser takes every core.
    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn the_console_works_in_a_browser() {
            let Some(packages) = installed_scripts("browser") else {
                return;
            };
            let Some(chromium) = require("chromium") else {
                return;
            };

            let mut lab = cluster().await;
            let folder = lab.cluster.directory();
            let admin = fs::read_to_string(folder.join("client.toml")).unwrap();
            fs::write(
                folder.join("viewer.toml"),
                admin.replace("operator.", "viewer."),
            )
            .unwrap();

            let pid = |name| json!(lab.cluster.pids().of(&TestCluster::node(name)));
            let pids: Map<_, _> = lab
                .cluster
                .layout()
                .nodes
                .iter()
                .map(|node| (node.name.to_string(), pid(&node.name)))
                .collect();
            let shown_within = time_limit(Duration::from_millis(500));
            let setup = json!({
                "program": program(),
                "chromium": chromium,
                "folder": folder,
                "floating": lab.cluster.layout().floating,
                "pids": pids,
                "pictures": packages.join("pictures"),
                "failoverShownWithinMs": shown_within.as_millis(),
            });
            let mut node = Command::new("node");
            node.arg(packages.join("console.mjs"))
                .arg(setup.to_string());

            let output = run_command(node);
            assert_eq!(output.code, 0, "{}{}", output.out, output.err);
            print!("{}", output.out);

            // The script ends with a cluster without nodes.
            lab.expect_all_nodes_killed();
            lab.stop().await;
        }
    }
}
