//! Hosts in network namespaces, for typing the commands of the manual. `ssh` and `systemctl` are
//! stubs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use twinsite_tests::{exits, lab_is_possible, program, require_file};

pub(super) const HOSTS: [&str; 5] = ["10.1.0.1", "10.1.0.2", "10.2.0.1", "10.2.0.2", "10.3.0.1"];
/// Address of a host that joins later.
pub(super) const SPARE: &str = "10.1.0.3";
/// Address of the operator's machine.
pub(super) const DESK: &str = "10.0.0.9";
const SFTP_SERVER: &str = "/usr/lib/openssh/sftp-server";

/// The real `scp`, which ignores `PATH` when it starts `ssh`.
const SCP: &str = r#"#!/bin/sh
exec /usr/bin/scp -S "$HOSTS/bin/ssh" "$@"
"#;

/// Stub of `ssh` that starts the real SFTP server with the folder of the target host.
const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
[ "$3" = sftp ] || exit 64
exec unshare --mount sh -c "mount --bind $HOSTS/$2/etc/twinsite /etc/twinsite && exec $SFTP_SERVER"
"#;

/// Stub of `systemctl` that runs the `ExecStart` and `ExecReload` lines of the units in
/// `deploy/systemd`. Unlike systemd, it restarts no process.
const SYSTEMCTL: &str = r#"#!/bin/sh
stop() {
  for unit in ${*:-twinsite-node twinsite-guardian}; do
    kill "$(cat /run/twinsite/$unit.pid)" && flock /run/twinsite/$unit.pid true || exit 1
  done
}
case "$1 $2" in
"enable --now") shift 2 ;;
"restart twinsite-guardian") [ $# = 2 ] && stop twinsite-guardian || stop; shift ;;
"stop "*) stop; exit ;;
"kill --signal=KILL") exec kill -KILL "$(cat /run/twinsite/$3.pid)" ;;
"reload twinsite-node")
  result=$(twinsite $(sed -n 's/^ExecReload=[^ ]*twinsite //p' "$UNITS/twinsite-node.service")) || exit 1
  echo "$result" | sed 's/^[^0-9]*//; s/;.*//' >/run/twinsite/twinsite-node.pid; exit ;;
*) exit 64 ;;
esac
for unit in "$@"; do
  start=$(sed -n 's/^ExecStart=[^ ]*twinsite //p' "$UNITS/$unit.service")
  [ -n "$start" ] || exit 5
  cat "/var/lib/twinsite/$unit.log" >>/var/lib/twinsite/earlier.log 2>/dev/null
  setsid flock /run/twinsite/$unit.pid sh -c "echo \$\$ >/run/twinsite/$unit.pid; exec twinsite $start" \
    >"/var/lib/twinsite/$unit.log" 2>&1 &
done
"#;

/// Whether this machine can run hosts. Skips the test otherwise.
pub(super) fn are_possible() -> bool {
    [SFTP_SERVER, "/usr/bin/scp"]
        .iter()
        .all(|file| require_file(file).is_some())
        && lab_is_possible()
}

/// Hosts on one switch, each with its own folders.
pub(super) struct Hosts {
    pub(super) folder: tempfile::TempDir,
    /// Addresses of the hosts that found the cluster.
    pub(super) founders: &'static [&'static str],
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
    /// Creates [`HOSTS`] in one shared network.
    pub(super) fn new() -> Self {
        let this = Self::without_addresses(&HOSTS);
        for host in this.servers().chain([DESK]) {
            let ip = format!("ip -n {}", this.namespace(host));
            must(&format!(
                "{ip} addr add {host}/8 dev eth0 && {ip} route add 203.0.113.0/24 dev eth0"
            ));
        }
        this
    }

    /// Connects `eth0` of these hosts, of [`SPARE`] and of [`DESK`] to the switch.
    pub(super) fn without_addresses(founders: &'static [&'static str]) -> Self {
        let this = Self {
            folder: tempfile::tempdir().unwrap(),
            founders,
            prefix: format!("tw-f{}", std::process::id()),
        };
        let switch = this.namespace("switch");
        must(&format!(
            "ip netns add {switch} && ip -n {switch} link add br0 type bridge && ip -n {switch} \
             link set br0 up"
        ));

        for (number, host) in this.servers().chain([DESK]).enumerate() {
            let namespace = this.namespace(host);
            must(&format!(
                "ip netns add {namespace} && ip -n {namespace} link set lo up && ip -n \
                 {namespace} link add eth0 type veth peer name port{number} netns {switch} && ip \
                 -n {switch} link set port{number} master br0 up && ip -n {namespace} link set \
                 eth0 up"
            ));
        }
        for host in this.servers().chain([DESK, "switch"]) {
            for folder in ["etc/twinsite", "var/lib/twinsite", "run/twinsite"] {
                fs::create_dir_all(this.of(host).join(folder)).unwrap();
            }
        }

        let programs = this.folder.path().join("bin");
        fs::create_dir(&programs).unwrap();
        std::os::unix::fs::symlink(program(), programs.join("twinsite")).unwrap();
        for (name, text) in [("scp", SCP), ("ssh", SSH), ("systemctl", SYSTEMCTL)] {
            fs::write(programs.join(name), text).unwrap();
            fs::set_permissions(programs.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        this
    }

    /// Returns the hosts that may run a node.
    pub(super) fn servers(&self) -> impl Iterator<Item = &'static str> {
        self.founders.iter().copied().chain([SPARE])
    }

    pub(super) fn namespace(&self, host: &str) -> String {
        format!("{}-{}", self.prefix, host.replace('.', "-"))
    }

    pub(super) fn of(&self, host: &str) -> PathBuf {
        self.folder.path().join(host)
    }

    /// Kills all processes of a host and deletes its data.
    pub(super) fn lose(&self, host: &str) {
        let data = self.of(host).join("var/lib/twinsite");
        exits::fail_for(&exits::in_logs(&data, false));

        sh(&format!(
            "ip netns pids {} | xargs -r kill -9",
            self.namespace(host)
        ));
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
    }

    /// Runs a shell command on a host, with the host's folders mounted at the system paths.
    pub(super) fn shell(&self, host: &str, line: &str) -> Output {
        let home = self.of(host);
        let mounts = ["etc", "var/lib", "run"].map(|folder| {
            // An overlay on the parent folder leaves this machine unchanged, and keeps its other
            // files visible. Each command has its own line, because `set -e` ignores a failure
            // within a list.
            format!(
                "mkdir -p {0}/upper/{folder} {0}/scratch/{folder}\n\
                 mount -t overlay overlay -o \
                 lowerdir=/{folder},upperdir={0}/upper/{folder},workdir={0}/scratch/{folder} \
                 /{folder}\n\
                 mkdir -p /{folder}/twinsite\n\
                 mount --bind {0}/{folder}/twinsite /{folder}/twinsite",
                home.display()
            )
        });

        let units = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd");
        let path = std::env::var("PATH").unwrap_or_default();
        let script = format!(
            "set -e\n{}\ncd {}\n{line}",
            mounts.join("\n"),
            self.folder.path().display()
        );

        Command::new("ip")
            .args([
                "netns",
                "exec",
                &self.namespace(host),
                "unshare",
                "--mount",
                "sh",
                "-c",
                &script,
            ])
            .env(
                "PATH",
                format!("{}:{path}", self.folder.path().join("bin").display()),
            )
            .env("HOSTS", self.folder.path())
            .env("UNITS", units)
            .envs(require_file(SFTP_SERVER).map(|path| ("SFTP_SERVER", path)))
            .env("RUST_LOG", "error")
            .output()
            .unwrap()
    }

    /// Runs a shell command on a host, asserts its success, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, host: &str, line: &str) -> String {
        let output = self.shell(host, line);
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "on {host}: {line}\n{stdout}\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
        stdout
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        let logs = self
            .servers()
            .map(|host| self.of(host).join("var/lib/twinsite"));
        let found: Vec<_> = logs
            .flat_map(|folder| exits::in_logs(&folder, false))
            .collect();

        for host in self.servers().chain([DESK, "switch"]) {
            let namespace = self.namespace(host);
            // Kill the processes first, because they would keep a deleted namespace alive.
            sh(&format!(
                "ip netns pids {namespace} | xargs -r kill -9; ip netns delete {namespace}"
            ));
        }
        exits::fail_for(&found);
    }
}

/// Commands replace files in `/etc`, so none may run without its overlay.
#[test]
fn a_failed_mount_stops_the_command() {
    if !lab_is_possible() {
        return;
    }

    let hosts = Hosts::new();
    let mount = hosts.folder.path().join("bin/mount");
    fs::write(&mount, "#!/bin/sh\nexit 32\n").unwrap();
    fs::set_permissions(mount, fs::Permissions::from_mode(0o755)).unwrap();

    let output = hosts.shell(DESK, "echo unprotected");
    assert_eq!(
        (
            output.status.code(),
            &*String::from_utf8_lossy(&output.stdout)
        ),
        (Some(32), "")
    );
}
