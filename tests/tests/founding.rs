//! A cluster out of nothing but what the guide, `HA_SETUP.md`, says to type: five hosts in a network of their own, the commands copied from the
//! document as they stand there. Only `scp` and `systemctl` are ours, which do to a folder what they would do to a host.

use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;
use twinsite_tests::{lab_is_possible, program, retry, wait_until};

const GUIDE: &str = include_str!("../../HA_SETUP.md");
const HOSTS: [&str; 5] = ["10.1.0.1", "10.1.0.2", "10.2.0.1", "10.2.0.2", "10.3.0.1"];
/// Whoever runs the cluster.
const DESK: &str = "10.0.0.9";
const SOON: Duration = Duration::from_secs(60);

/// Copies what was to go to a host by SSH into its folder.
const SCP: &str = r#"#!/bin/sh
[ "$1" = -r ] || exit 64
host="${3#root@}"
cp -r "$2" "$HOSTS/${host%%:*}${host#*:}"
"#;

/// Starts units as they are in `deploy/systemd`, as far as a folder can.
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

/// Hosts on one switch, each with folders of its own.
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

    /// A shell on a host, with its folders where the system has them.
    fn shell(&self, host: &str, line: &str) -> Output {
        let home = self.of(host);
        let mounts = ["etc", "var/lib", "run"].map(|folder| {
            // Over the whole folder that holds it, so that nothing is made on this machine; what else is there stays in reach.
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

    /// The same, which must succeed.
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
    /// Starts the meeting instances and every host, and waits until somebody owns the address. What `status` says then.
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

    /// What the guide says to try next, on a way that is well and on one that loses large packets without a word.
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
            // It ends what runs there first: a namespace without a name goes on.
            sh(&format!("ip netns pids {namespace} | xargs -r kill -9; ip netns delete {namespace}"));
        }
    }
}

/// The commands below a heading of the guide, block by block.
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
    let [_install, found, bring, start, ask] =
        commands("## 2. From nothing to a cluster").try_into().unwrap();
    hosts.run(DESK, &found);
    hosts.run(DESK, &bring);
    let status = hosts.come_to_life(&start, &ask);
    assert_eq!(status["nodes"].as_array().map(Vec::len), Some(5), "{status:#}");
    assert!(hosts.run(DESK, &ask).contains("public"));

    hosts.try_the_network("10.2.0.1");

    // A host that makes its key itself, on a machine that had one before.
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

    // Who may only look.
    hosts.run(DESK, "twinsite certify eva --role viewer --folder meet");
    let client = "--client meet/people/eva/client.toml";
    hosts.run(DESK, &format!("twinsite status {client} && twinsite switchover --to sbg --plan {client}"));
    let refused = hosts.shell(DESK, &format!("twinsite pause --for 1m {client}"));
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(refused.status.code() == Some(1) && said.contains("viewer eva may not do this"), "{said}");

    hosts.replace_sbg_2(&start);

    // Everything is lost but the folder.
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
        "what remembers the former cluster takes this one for the newer: {after:#}"
    );
}
