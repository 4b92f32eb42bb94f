//! Clients in other languages: the examples of `docs/reference/api.md`, and the sessions in
//! `tests/api-clients`.
#![allow(clippy::print_stdout, reason = "a test prints what it measured")]

use super::{SOON, cluster, leader_and_followers};
use serde_json::Value;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use twinsite_tests::{TestCluster, installed_scripts, owner, require, retry, run_command};

const MANUAL: &str = include_str!("../../../docs/reference/api.md");

/// A folder with a certificate as the manual names it, below the installed packages.
struct ClientFolder {
    packages: PathBuf,
    folder: tempfile::TempDir,
    variables: [(&'static str, String); 4],
}

impl ClientFolder {
    fn new(lab: &TestCluster, packages: PathBuf) -> Self {
        let folder = tempfile::tempdir_in(&packages).unwrap();
        let layout = lab.cluster.layout();
        for (from, to) in [
            ("ca.pem", "ca.pem"),
            ("operator.pem", "client.pem"),
            ("operator.key", "client.key"),
        ] {
            fs::copy(lab.cluster.directory().join(from), folder.path().join(to)).unwrap();
        }

        let nodes: Vec<_> = layout
            .nodes
            .iter()
            .map(|node| layout.api(node).to_string())
            .collect();
        let variables = [
            ("NODES", nodes.join(",")),
            ("SERVER_NAME", lab.domain()),
            (
                "PROTO",
                concat!(env!("CARGO_MANIFEST_DIR"), "/../proto").to_owned(),
            ),
            ("PYTHONPATH", packages.join("python").display().to_string()),
        ];

        Self {
            packages,
            folder,
            variables,
        }
    }

    fn command(&self, interpreter: &[&str], script: &Path) -> Command {
        let mut command = Command::new(interpreter[0]);
        command
            .args(&interpreter[1..])
            .arg(script)
            .current_dir(&self.folder)
            .envs(self.variables.clone());
        command
            .env("no_proxy", "*")
            .env_remove("https_proxy")
            .env_remove("HTTPS_PROXY");
        command
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}

/// A running session, which writes lines of JSON to a file.
struct Session(Child, PathBuf);

impl Session {
    fn lines_with(&self, key: &str) -> Vec<(u64, String)> {
        let text = fs::read_to_string(&self.1).unwrap();
        let lines = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines
            .filter_map(|line| {
                Some((
                    line["revision"].as_u64().unwrap_or(0),
                    line.get(key)?.to_string(),
                ))
            })
            .collect()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn wait_for_lines(sessions: &[Session], key: &str, counts: &[usize]) {
    for (session, count) in sessions.iter().zip(counts) {
        let has_lines = || {
            (session.lines_with(key).len() >= *count)
                .then_some(())
                .ok_or(format!("{}", session.1.display()))
        };
        retry(key, 2 * SOON, has_lines);
    }
}

/// Waits until each session has made three more changes.
fn wait_for_progress(sessions: &[Session]) {
    let counts: Vec<_> = sessions
        .iter()
        .map(|session| session.lines_with("made").len() + 3)
        .collect();
    wait_for_lines(sessions, "made", &counts);
}

mod sample {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn clients_lose_nothing_while_two_leaders_die() {
        let Some(packages) = installed_scripts("api-clients") else {
            return;
        };
        let mut lab = cluster().await;
        let home = ClientFolder::new(&lab, packages);
        let reflected =
            run_command(home.command(&["python3"], &home.packages.join("reflection.py")))
                .assert_success();
        assert!(
            reflected.out.contains("twinsite.v1.ClusterService"),
            "{reflected:?}"
        );

        let sessions = [
            ("python3", "session.py"),
            ("node", "session.mjs"),
            ("bash", "session.sh"),
        ]
        .map(|(interpreter, script)| {
            let output = home.file(&format!("{script}.out"));
            let mut command = home.command(&[interpreter], &home.packages.join(script));
            Session(
                command
                    .stdout(File::create(&output).unwrap())
                    .spawn()
                    .unwrap(),
                output,
            )
        });
        wait_for_lines(&sessions, "ready", &[1; 3]);
        File::create(home.file("go")).unwrap();
        for _ in 0..2 {
            wait_for_progress(&sessions);
            let (leader, _) = leader_and_followers(&lab);
            lab.cluster
                .kill(&TestCluster::node(&leader.name))
                .await
                .unwrap();
        }
        wait_for_progress(&sessions);
        File::create(home.file("stop")).unwrap();
        wait_for_lines(&sessions, "done", &[1; 3]);
        lab.ask(&["resume"]).assert_success();
        wait_for_lines(&sessions, "finished", &[1; 3]);

        // Each change has its own reason, so one that is made twice would be seen twice.
        let mut made: Vec<_> = sessions
            .iter()
            .flat_map(|session| session.lines_with("made"))
            .collect();
        made.sort();
        for session in &sessions {
            assert_eq!(session.lines_with("seen"), made, "{}", session.1.display());
        }
        println!("each of three clients saw all {} changes once", made.len());
        lab.stop().await;
    }

    #[test]
    fn the_public_api_only_grows() {
        let Some(packages) = installed_scripts("api-clients") else {
            return;
        };
        let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto");
        let released = proto.join("released.binpb");
        let breaking = |newer: &Path, older: &Path| {
            let mut buf = Command::new(packages.join("node_modules/.bin/buf"));
            buf.arg("breaking").arg(newer).arg("--against").arg(older);
            buf.env("BUF_CACHE_DIR", packages.join("buf-cache"));
            run_command(buf)
        };
        breaking(&proto, &released).assert_success();

        // A release must not find the stored API outdated, so an addition renews it at once.
        let mut build = Command::new(packages.join("node_modules/.bin/buf"));
        let folder = tempfile::tempdir().unwrap();
        let present = folder.path().join("present.binpb");
        build
            .args(["build", "--path", "twinsite/v1", "--output"])
            .arg(&present);
        build
            .current_dir(&proto)
            .env("BUF_CACHE_DIR", packages.join("buf-cache"));
        run_command(build).assert_success();
        let unguarded = breaking(&released, &present);
        assert_eq!(
            unguarded.code, 0,
            "renew proto/released.binpb, as HACKING.md says: {unguarded:?}"
        );

        // The check itself must notice a removed method.
        let copy = tempfile::tempdir().unwrap();
        assert!(
            Command::new("cp")
                .arg("-r")
                .arg(proto.join("twinsite"))
                .arg(copy.path())
                .status()
                .unwrap()
                .success()
        );
        let file = copy.path().join("twinsite/v1/cluster.proto");
        fs::write(
            &file,
            fs::read_to_string(&file)
                .unwrap()
                .replace("rpc Explain(", "rpc Describe("),
        )
        .unwrap();
        let output = breaking(copy.path(), &released);
        assert!(
            output.code == 100 && output.out.contains("Explain"),
            "{output:?}"
        );
    }
}

mod manual {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_examples_of_the_manual_run() {
        let Some(packages) = installed_scripts("api-clients") else {
            return;
        };
        let lab = cluster().await;
        let home = ClientFolder::new(&lab, packages);

        let expected = format!("owner: {}\n", owner(&lab.status().unwrap()).unwrap());
        for (language, interpreter, file) in [
            ("python", &["python3"][..], "example.py"),
            ("js", &["node"], "example.mjs"),
            ("bash", &["bash", "-e"], "example.sh"),
            ("go", &["go", "run"], "example.go"),
        ] {
            if language == "go" && require("go").is_none() {
                continue;
            }

            let example = MANUAL
                .split(&format!("```{language}\n"))
                .nth(1)
                .unwrap()
                .split("```")
                .next()
                .unwrap();
            fs::write(home.file(file), example).unwrap();

            let mut command = home.command(interpreter, &home.file(file));
            command.env("GOCACHE", home.packages.join("go-cache"));
            let output = run_command(command).assert_success();
            assert!(output.out.starts_with(&expected), "{language}: {output:?}");
        }
    }
}
