//! Sets up a cluster of five hosts in network namespaces, with the verbatim commands of `HA_SETUP.md`.
//! Only `scp` and `systemctl` are stubs, which act on a folder instead of a host.

use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;
use twinsite_tests::{lab_is_possible, program, retry, wait_until};

const GUIDE: &str = include_str!("../../HA_SETUP.md");
const HOSTS: [&str; 5] = ["10.1.0.1", "10.1.0.2", "10.2.0.1", "10.2.0.2", "10.3.0.1"];
/// Address of the operator's machine.
const DESK: &str = "10.0.0.9";
const SOON: Duration = Duration::from_secs(60);

/// Stub of `scp` that copies into the folder of the target host.
const SCP: &str = r#"#!/bin/sh
[ "$1" = -r ] || exit 64
host="${3#root@}"
cp -r "$2" "$HOSTS/${host%%:*}${host#*:}"
"#;

/// Stub of `systemctl` that runs the `ExecStart` line of the units in `deploy/systemd`.
const SYSTEMCTL: &str = r#"#!/bin/sh
[ "$1 $2" = "enable --now" ] || exit 64
shift 2
for unit in "$@"; do
  start=$(sed -n 's/^ExecStart=[^ ]*twinsite //p' "$UNITS/$unit.service")
  [ -n "$start" ] || exit 5
  mkdir -p /run/twinsite
  setsid twinsite $start >"/var/lib/twinsite/$unit.log" 2>&1 &
done
"#;

/// Hosts on one switch, each with its own folders.
struct Hosts {
    folder: tempfile::TempDir,
    prefix: String,
}

fn sh(line: &str) -> Output {
    Command::new("sh").args(["-c", line]).output().unwrap()
}

#[track_caller]
fn must(line: &str) {
    let output = sh(line);
    assert!(output.status.success(), "{line}: {output:?}");
}

impl Hosts {
    fn new() -> Self {
        let this =
            Self { folder: tempfile::tempdir().unwrap(), prefix: format!("tw-f{}", std::process::id()) };
        let switch = this.namespace("switch");
        must(&format!(
            "ip netns add {switch} && ip -n {switch} link add br0 type bridge && ip -n {switch} link set br0 up"
        ));
        for (number, host) in HOSTS.iter().chain([&DESK]).enumerate() {
            let namespace = this.namespace(host);
            must(&format!(
                "ip netns add {namespace} && ip -n {namespace} link set lo up && \
                 ip -n {namespace} link add eth0 type veth peer name port{number} netns {switch} && \
                 ip -n {switch} link set port{number} master br0 up && \
                 ip -n {namespace} addr add {host}/8 dev eth0 && ip -n {namespace} link set eth0 up && \
                 ip -n {namespace} route add 203.0.113.0/24 dev eth0"
            ));
            for folder in ["etc/twinsite", "var/lib/twinsite", "run/twinsite"] {
                fs::create_dir_all(this.of(host).join(folder)).unwrap();
            }
        }
        let programs = this.folder.path().join("bin");
        fs::create_dir(&programs).unwrap();
        std::os::unix::fs::symlink(program(), programs.join("twinsite")).unwrap();
        for (name, text) in [("scp", SCP), ("systemctl", SYSTEMCTL)] {
            fs::write(programs.join(name), text).unwrap();
            fs::set_permissions(programs.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        this
    }

    fn namespace(&self, host: &str) -> String {
        format!("{}-{}", self.prefix, host.replace('.', "-"))
    }

    fn of(&self, host: &str) -> PathBuf {
        self.folder.path().join(host)
    }

    /// Runs a shell command on a host, with the host's folders mounted at the system paths.
    fn shell(&self, host: &str, line: &str) -> Output {
        let home = self.of(host);
        let mounts = ["etc", "var/lib", "run"].map(|folder| {
            // An overlay on the parent folder leaves this machine unchanged, and keeps its other files visible.
            format!(
                "mkdir -p {0}/upper/{folder} {0}/scratch/{folder} && \
                 mount -t overlay overlay -o lowerdir=/{folder},upperdir={0}/upper/{folder},workdir={0}/scratch/{folder} /{folder} && \
                 mkdir -p /{folder}/twinsite && mount --bind {0}/{folder}/twinsite /{folder}/twinsite",
                home.display()
            )
        });
        let units = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd");
        let path = std::env::var("PATH").unwrap_or_default();
        let script = format!("set -e\n{}\ncd {}\n{line}", mounts.join("\n"), self.folder.path().display());
        Command::new("ip")
            .args(["netns", "exec", &self.namespace(host), "unshare", "--mount", "sh", "-c", &script])
            .env("PATH", format!("{}:{path}", self.folder.path().join("bin").display()))
            .env("HOSTS", self.folder.path())
            .env("UNITS", units)
            .env("RUST_LOG", "error")
            .output()
            .unwrap()
    }

    /// Runs a shell command on a host, asserts its success, and returns its output.
    #[track_caller]
    fn run(&self, host: &str, line: &str) -> String {
        let output = self.shell(host, line);
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "on {host}: {line}\n{said}\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
        said
    }
}

impl Hosts {
    /// Starts the meeting instances and every host, and returns the status once the address has an owner.
    fn come_to_life(&self, start: &str, ask: &str) -> Value {
        for (host, name) in [("10.1.0.1", "gra-meet-1"), ("10.2.0.1", "sbg-meet-1")] {
            let start = format!(
                "twinsite meeting-instance --listen {host}:3443 --name {name} --announced-file /run/twinsite/announced/{name}"
            );
            self.run(host, &format!("setsid {start} >/dev/null 2>&1 &"));
        }
        for host in HOSTS {
            self.run(host, start);
        }
        retry("an owner", SOON, || {
            let said = self.shell(DESK, &ask.replace("status", "status --json"));
            let status: Value = serde_json::from_slice(&said.stdout).unwrap_or_default();
            let is_owned = said.status.success() && status["floating_ips"][0]["owner"]["node"].is_string();
            is_owned.then_some(status).ok_or(format!("{said:?}"))
        })
    }

    /// Runs `check --network` on a healthy network, then on one that silently drops large packets.
    fn try_the_network(&self, host: &str) {
        let check = "twinsite check --config /etc/twinsite/node.toml --network";
        self.run(host, check);
        let narrow = "add table inet narrow; add chain inet narrow out { type filter hook output priority 0; }; \
                      add rule inet narrow out meta length > 1400 drop";
        let line =
            format!("nft '{narrow}'; {check} || refused=$?; nft delete table inet narrow; exit $refused");
        let refused = self.shell(host, &line);
        let said = String::from_utf8_lossy(&refused.stdout).into_owned();
        assert!(refused.status.code() == Some(1) && said.contains("large ones do not"), "{refused:?}");
    }

    /// Kills all processes of a host and deletes its data.
    fn lose(&self, host: &str) {
        sh(&format!("ip netns pids {} | xargs -r kill -9", self.namespace(host)));
        let data = self.of(host).join("var/lib/twinsite");
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
    }

    /// Replaces a dead host with one command, and waits until the new one votes.
    fn replace_sbg_2(&self, start: &str) {
        self.lose("10.2.0.2");
        let said = self.run(DESK, "twinsite members replace sbg-2 --folder meet --yes");
        self.run(DESK, said.lines().find(|line| line.contains("scp -r")).unwrap());
        self.run("10.2.0.2", start);
        wait_until("the new node votes", SOON, || {
            let listed =
                self.shell(DESK, "twinsite members list --json --client meet/people/admin/client.toml");
            let members: Vec<Value> = serde_json::from_slice(&listed.stdout).unwrap_or_default();
            members
                .iter()
                .any(|member| member["id"] == 6 && member["votes"] == true && member["heard"] == true)
        });
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in HOSTS.iter().copied().chain([DESK, "switch"]) {
            let namespace = self.namespace(host);
            // Kill the processes first, because they would keep a deleted namespace alive.
            sh(&format!("ip netns pids {namespace} | xargs -r kill -9; ip netns delete {namespace}"));
        }
    }
}

/// Returns the shell blocks in one section of the guide.
fn commands(heading: &str) -> Vec<String> {
    let (_, section) =
        GUIDE.split_once(&format!("\n{heading}\n")).unwrap_or_else(|| panic!("no section {heading}"));
    let section = section.split("\n## ").next().unwrap_or(section);
    let blocks = section.split("```sh\n").skip(1);
    blocks.map(|block| block.split("```").next().unwrap_or(block).to_owned()).collect()
}

#[test]
fn the_guide_leads_from_nothing_to_a_cluster() {
    if !lab_is_possible("a cluster by the guide's own commands") {
        return;
    }
    let hosts = Hosts::new();
    let [_install, found, _found_at_ovh, bring, start, ask] =
        commands("## From servers to a cluster").try_into().unwrap();
    hosts.run(DESK, &found);
    hosts.run(DESK, &bring);
    let status = hosts.come_to_life(&start, &ask);
    assert_eq!(status["nodes"].as_array().map(Vec::len), Some(5), "{status:#}");
    assert!(hosts.run(DESK, &ask).contains("public"));

    hosts.try_the_network("10.2.0.1");

    // An invited host creates its own key, here on a machine that already has one.
    let invited = std::thread::scope(|scope| {
        let inviting = scope.spawn(|| {
            hosts.run(
                DESK,
                &format!("twinsite invite sbg-2 --folder meet --listen {DESK} --for 30s | tee invited"),
            )
        });
        let token = loop {
            let said = fs::read_to_string(hosts.folder.path().join("invited")).unwrap_or_default();
            if let Some((_, command)) = said.split_once("twinsite join ")
                && let Some((token, _)) = command.split_once('\n')
            {
                break token.to_owned();
            }
            assert!(!inviting.is_finished(), "{said}");
            std::thread::sleep(Duration::from_millis(20));
        };
        let refused = hosts.shell("10.2.0.2", &format!("twinsite join {token}"));
        assert!(String::from_utf8_lossy(&refused.stderr).contains("--replace"), "{refused:?}");
        hosts.run(
            "10.2.0.2",
            &format!("twinsite join {token} --replace && twinsite check --config /etc/twinsite/node.toml"),
        );
        inviting.join().unwrap()
    });
    assert!(invited.contains("sbg-2 has its files"), "{invited}");

    // A viewer can read, but cannot make changes.
    hosts.run(DESK, "twinsite certify eva --role viewer --folder meet");
    let client = "--client meet/people/eva/client.toml";
    hosts.run(DESK, &format!("twinsite status {client} && twinsite switchover --to sbg --plan {client}"));
    let refused = hosts.shell(DESK, &format!("twinsite pause --for 1m {client}"));
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(refused.status.code() == Some(1) && said.contains("viewer eva may not do this"), "{said}");

    hosts.replace_sbg_2(&start);

    // All hosts are lost, and only the cluster's folder remains.
    let owner = |status: &Value| status["floating_ips"][0]["owner"]["token"].to_string();
    hosts.run(DESK, "twinsite backup --folder meet --client meet/people/admin/client.toml");
    for host in HOSTS {
        hosts.lose(host);
    }
    hosts.run(DESK, "twinsite restore --folder meet");
    hosts.run(DESK, &bring);
    let after = hosts.come_to_life(&start, &ask);
    assert!(
        owner(&after) > owner(&status),
        "the restored cluster must have a newer token than the former one: {after:#}"
    );
}
