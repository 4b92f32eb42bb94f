//! A cluster's certificates over the years: all clocks are advanced, and the cluster folder renews
//! the certificates in time.

use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::layout::{Layout, METRICS_PORT};
use twinsite_lab::process::LoopbackBlock;
use twinsite_model::{Profile, Timing};
use twinsite_tests::{
    CommandOutput, count, exits, http_get, http_ok, owner, program, require_file, retry,
    run_command, wait_until,
};

const SOON: Duration = Duration::from_secs(60);

/// Returns the library of Debian's package `libfaketime`, or skips the test.
fn faketime() -> Option<PathBuf> {
    require_file(&format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    ))
}

/// A cluster whose processes all read the same clock, which the test sets.
struct FakeClockCluster {
    folder: tempfile::TempDir,
    layout: Layout,
    processes: Vec<(String, Child)>,
    _block: LoopbackBlock,
}

impl FakeClockCluster {
    /// Creates a cluster as an operator would, and starts it on copies of its hosts' files.
    fn begin() -> Self {
        let shape = ClusterShape {
            nodes_per_site: 1,
            instances_per_site: 1,
            ..ClusterShape::default()
        };

        let block = LoopbackBlock::claim().unwrap();
        let layout = Layout::paired(block.number(), Profile::Wan, &shape, StoreChoice::Embedded);
        let mut this = Self {
            folder: tempfile::tempdir().unwrap(),
            layout,
            processes: Vec::new(),
            _block: block,
        };

        this.set_clock(0);
        fs::create_dir(this.path("meet")).unwrap();
        fs::write(
            this.path("meet/cluster.toml"),
            toml::to_string(&this.layout.spec()).unwrap(),
        )
        .unwrap();
        this.must(&["init", "--spec", "meet/cluster.toml"]);

        // Commands with `--folder` must ignore the client file of an unrelated lab.
        let admin = fs::read_to_string(this.path("meet/people/admin/client.toml")).unwrap();
        fs::write(
            this.path("client.toml"),
            format!("namespace = \"another-lab\"\n{admin}"),
        )
        .unwrap();

        for instance in this.layout.instances.clone() {
            let name = instance.name.to_string();
            let listen = instance.address.to_string();
            let announced = this.path(&name).display().to_string();
            let start = [
                "--listen",
                &listen,
                "--name",
                &name,
                "--announced-file",
                &announced,
            ];
            this.start(&name, &[&["meeting-instance"][..], &start].concat());
        }

        for node in this.layout.nodes.clone() {
            let name = node.name.as_str();
            copy(&this.path("meet/hosts").join(name), &this.path(name));
            let config = this.path(name).join("node.toml");
            let text = fs::read_to_string(&config).unwrap();
            let data = format!("data = \"{}\"", this.path(name).join("data").display());
            fs::write(&config, text.replace("data = \"/var/lib/twinsite\"", &data)).unwrap();
            this.start_node(name);
        }

        this
    }

    fn path(&self, file: &str) -> PathBuf {
        self.folder.path().join(file)
    }

    fn set_clock(&self, day: u32) {
        let new = self.path("clock.new");
        fs::write(&new, format!("+{day}d\n")).unwrap();
        fs::rename(new, self.path("clock")).unwrap();
        // Each process reads the file once a second. Reading it for each use of the clock would
        // stall the nodes.
        std::thread::sleep(Duration::from_millis(1_100));
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.args(arguments).current_dir(self.folder.path());
        command
            .env("LD_PRELOAD", faketime().unwrap())
            .env("FAKETIME_TIMESTAMP_FILE", self.path("clock"));
        command
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("FAKETIME_CACHE_DURATION", "0");
        command
    }

    fn start(&mut self, name: &str, arguments: &[&str]) {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.path(&format!("{name}.log")))
            .unwrap();
        let mut command = self.command(arguments);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.processes
            .push((name.to_owned(), command.spawn().unwrap()));
    }

    fn start_node(&mut self, name: &str) {
        let config = self.path(name).join("node.toml").display().to_string();
        self.start(
            &format!("{name}-guardian"),
            &["guardian", "--config", &config],
        );
        self.start(name, &["node", "--config", &config]);
    }

    fn kill_node(&mut self, name: &str) {
        for (_, process) in self
            .processes
            .iter_mut()
            .filter(|(known, _)| known.starts_with(name))
        {
            process.kill().ok();
            process.wait().unwrap();
        }
        self.processes.retain(|(known, _)| !known.starts_with(name));
    }

    fn ask(&self, arguments: &[&str]) -> CommandOutput {
        let client = self
            .path("meet/people/admin/client.toml")
            .display()
            .to_string();
        run_command(self.command(&[arguments, &["--client", &client]].concat()))
    }

    #[track_caller]
    fn must(&self, arguments: &[&str]) -> String {
        let output = run_command(self.command(arguments));
        assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
        output.out
    }

    fn has_certificate_alarm(&self) -> bool {
        let is_alarm = |line: &str| {
            line.starts_with("twinsite_alarm")
                && line.contains("certificate-ends")
                && line.ends_with(" 1")
        };
        let mut pages = self
            .layout
            .nodes
            .iter()
            .filter_map(|node| http_get((node.ip, METRICS_PORT).into(), "/metrics"));
        pages.any(|page| page.lines().any(is_alarm))
    }

    /// Waits until the address is held and answers, with this many nodes reporting.
    #[track_caller]
    fn wait_until_served(&self, heard: usize) -> Value {
        retry("service", SOON, || {
            let output = self.ask(&["status", "--json"]);
            let status: Value = serde_json::from_str(&output.out).unwrap_or_default();
            let ip = &status["floating_ips"][0];
            let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
            let answers = list(&ip["outside"])
                .iter()
                .any(|probe| probe["node"].is_string());
            let hears = list(&status["nodes"])
                .iter()
                .filter(|node| node["heard"] == true)
                .count();
            let is_served =
                output.code == 0 && ip["owner"].is_object() && answers && hears == heard;
            is_served.then_some(status).ok_or(output.out + &output.err)
        })
    }
}

impl Drop for FakeClockCluster {
    #[allow(clippy::print_stdout, reason = "the logs explain a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (name, _) in &self.processes {
                println!(
                    "--- {name}\n{}",
                    exits::last_lines(&self.path(&format!("{name}.log")))
                );
            }
        }

        for (_, process) in &mut self.processes {
            process.kill().ok();
            process.wait().ok();
            // libfaketime leaves these files when it is killed. A later process with the same id
            // would find them.
            for name in ["faketime_shm", "sem.faketime_sem"] {
                fs::remove_file(format!("/dev/shm/{name}_{}", process.id())).ok();
            }
        }
        exits::fail_for(&exits::in_logs(self.folder.path(), false));
    }
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp")
        .arg("-r")
        .args([from, to])
        .status()
        .unwrap();
    assert!(copied.success());
}

#[test]
fn a_cluster_outlives_its_certificates_and_its_authority() {
    if faketime().is_none() {
        return;
    }
    let mut years = FakeClockCluster::begin();
    let status = years.wait_until_served(3);
    assert_eq!(
        status["certificates_due"].as_array().map(Vec::len),
        Some(0),
        "{status:#}"
    );

    years.set_clock(770);
    let status = years.wait_until_served(3);
    let due = status["certificates_due"][0].as_str().unwrap();
    assert!(due.contains("twinsite credentials renew"), "{due}");
    let config = years.path("gra-1/node.toml").display().to_string();
    let check = years.must(&["check", "--config", &config]);
    assert!(
        check.contains("warning: the certificate expires on"),
        "{check}"
    );

    // The CA itself expires on day 3,650.
    for day in [770, 1_500, 2_200, 2_900, 3_600, 4_300] {
        years.set_clock(day);
        let renewed = years.must(&["credentials", "renew", "--folder", "meet"]);
        assert_eq!(
            renewed.matches(": in use, until ").count(),
            3,
            "day {day}: {renewed}"
        );

        years.set_clock(day + 60);
        let status = years.wait_until_served(3);
        assert_eq!(
            status["certificates_due"].as_array().map(Vec::len),
            Some(0),
            "day {day}: {status:#}"
        );
    }

    // Kills the leader, so that all others reconnect. It restarts with its original files.
    let leader = years.wait_until_served(3)["leader"]
        .as_str()
        .unwrap()
        .to_owned();
    years.kill_node(&leader);
    years.wait_until_served(2);
    years.start_node(&leader);
    years.wait_until_served(3);

    // A node without peers checks its own certificate: the renewed one, not the expired file.
    years.kill_node("sbg-1");
    years.kill_node("wit-1");
    retry("the right cause", SOON, || {
        let page =
            http_get((years.layout.nodes[0].ip, METRICS_PORT).into(), "/ready").unwrap_or_default();
        if page.contains("no other node is reached") {
            Ok(())
        } else {
            Err(page)
        }
    });

    // Without a renewal, both sides report the problem.
    years.set_clock(4_300 + 826);
    let output = years.ask(&["status"]);
    output.assert_one_line(&["the certificate expired on", "twinsite credentials renew"]);
    let output = run_command(years.command(&["check", "--config", &config]));
    assert!(
        output.code == 1 && output.out.contains("problem: the certificate expired on"),
        "{output:?}"
    );
}

#[test]
fn renewal_at_the_alarm_keeps_failover_working_on_day_900() {
    if faketime().is_none() {
        return;
    }

    let limit = Timing::of(Profile::Wan).takeover_limit();
    for _ in 0..count("TWINSITE_ROUNDS", 1) {
        let mut years = FakeClockCluster::begin();
        let address = years.layout.floating;
        let mut renewals = Vec::new();
        for day in (0..=900).step_by(90) {
            years.set_clock(day);
            if years.wait_until_served(3)["certificates_due"][0].is_string() {
                wait_until("the alarm", SOON, || years.has_certificate_alarm());
                years.must(&["credentials", "renew", "--folder", "meet"]);
                wait_until("the end of the alarm", SOON, || {
                    !years.has_certificate_alarm()
                });
                renewals.push(day);
            }

            wait_until(&format!("service on day {day}"), limit, || {
                http_ok(address, "/health")
            });
        }
        assert_eq!(renewals, [810]);

        // Open connections outlive their certificates. After its restart the witness needs new ones
        // for the quorum.
        years.kill_node("wit-1");
        years.start_node("wit-1");
        let owner = owner(&years.wait_until_served(3)).unwrap();
        years.kill_node(&owner);
        wait_until("service at the standby", limit, || {
            http_ok(address, "/health")
        });
    }
}
