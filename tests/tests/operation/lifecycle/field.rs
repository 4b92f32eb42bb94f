//! Debian hosts with systemd on one switch, and an operator's machine with a web service, an
//! authority and a webhook.

use super::delay_line::DelayLine;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use twinsite_tests::{
    CommandOutput, DebianContainer, in_namespace, program, require, run_command_within, skip,
};

/// The address of the operator's machine.
pub(super) const DESK: &str = "10.0.0.9";
pub(super) const FLOATING: &str = "203.0.113.10";
/// The network of all floating IPs.
const PUBLIC_NETWORK: &str = "203.0.113.0/24";
/// Time between a boot and the host's address. Debian's unit for Redis gives up earlier.
const ADDRESS_DELAY: Duration = Duration::from_secs(6);

/// Runs OpenSSH's program of the same name with the operator's key and known hosts.
const WITH_OWN_KEYS: &str = r#"#!/bin/sh
PATH=${PATH#*:}
exec "${0##*/}" -F /dev/null -i key -o IdentitiesOnly=yes -o UserKnownHostsFile=known_hosts "$@"
"#;
/// Admits the operator as root and as `admin`, and trusts the authority's server.
const PREPARE_HOST: &str = "set -e
useradd --create-home --password '*' admin
echo 'admin ALL=NOPASSWD: ALL' > /etc/sudoers.d/admin
install -D --mode=644 /mnt/key.pub ~root/.ssh/authorized_keys
install -D --mode=644 /mnt/key.pub ~admin/.ssh/authorized_keys
echo \"127.0.1.1 $(hostname)\" >> /etc/hosts
echo 'deb [trusted=yes] file:/srv/packages ./' > /etc/apt/sources.list
cat /mnt/pebble.pem >> /etc/ssl/certs/ca-certificates.crt";

pub(super) struct Field {
    /// The running hosts, by their address.
    hosts: BTreeMap<String, DebianContainer>,
    servers: BTreeMap<String, Child>,
    delay_lines: Vec<DelayLine>,
    /// The bodies that the webhook has received.
    pub(super) messages: Arc<Mutex<Vec<Value>>>,
    root: PathBuf,
    /// The network namespace of the switch, which is also the operator's machine.
    pub(super) switch: String,
    booted: u32,
    /// The operator's working directory.
    pub(super) desk: TempDir,
    /// The hosts see it as /mnt.
    shared: TempDir,
}

impl Field {
    /// Returns `None`, and skips the test, if this machine lacks a tool.
    pub(super) fn if_possible() -> Option<Self> {
        let Some(root) = DebianContainer::root() else {
            skip(
                "there is no Debian to try it on; `cargo xtask accept packages` makes one, as root",
            );
            return None;
        };
        for tool in ["pebble", "curl", "ssh"] {
            require(tool)?;
        }
        Some(Self::new(root))
    }

    fn new(root: PathBuf) -> Self {
        let desk = tempfile::tempdir().unwrap();
        let shared = tempfile::tempdir().unwrap();
        fs::rename(
            super::super::package::pack(shared.path()),
            shared.path().join("twinsite.deb"),
        )
        .unwrap();
        for path in ["ssh", "scp"].map(|name| shared.path().join(name)) {
            fs::write(&path, WITH_OWN_KEYS).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }

        let switch = format!("twlife{}", std::process::id());
        assert!(
            Command::new("ip")
                .args(["netns", "add", &switch])
                .status()
                .unwrap()
                .success()
        );

        let (hosts, servers, messages) = Default::default();
        let mut this = Self {
            hosts,
            servers,
            delay_lines: Vec::new(),
            messages,
            root,
            switch,
            booted: 0,
            desk,
            shared,
        };

        this.type_in(&format!(
            "ip link set lo up && ip link add switch address 02:00:00:00:00:09 type bridge && \
             ip link set switch up && ip address add {DESK}/8 dev switch && ip route add \
             {PUBLIC_NETWORK} dev switch"
        ));
        this.type_in(&format!(
            "ssh-keygen -q -t ed25519 -N '' -f key && cp key.pub {0}
             ln -s {0}/twinsite.deb twinsite_VERSION_amd64.deb",
            this.shared.path().display()
        ));
        this.start_authority();
        this.start_webhook();
        this
    }

    fn start_authority(&mut self) {
        let own = rcgen::generate_simple_self_signed([DESK.to_owned()]).unwrap();
        let config = json!({
            "pebble": {
                "listenAddress": format!("{DESK}:14000"),
                "managementListenAddress": format!("{DESK}:15000"),
                "certificate": "pebble.pem",
                "privateKey": "pebble.key",
                "httpPort": 80,
                "tlsPort": 443,
            },
        });
        fs::write(self.shared.path().join("pebble.pem"), own.cert.pem()).unwrap();

        let files = [
            ("pem", own.cert.pem()),
            ("key", own.signing_key.serialize_pem()),
            ("json", config.to_string()),
        ];
        for (extension, text) in files {
            fs::write(
                self.desk.path().join("pebble").with_extension(extension),
                text,
            )
            .unwrap();
        }

        self.start("dns", &format!(
            "pebble-challtestsrv -defaultIPv4 {FLOATING} -defaultIPv6 '' -http01 '' -https01 '' \
             -tlsalpn01 ''"
        ));
        self.start(
            "pebble",
            "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config pebble.json \
             -dnsserver 127.0.0.1:8053",
        );
    }

    fn start_webhook(&self) {
        let listener = in_namespace(&self.switch, || TcpListener::bind((DESK, 9_000)).unwrap());
        let messages = Arc::clone(&self.messages);

        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mut stream = BufReader::new(stream);
                let head: Vec<_> = stream
                    .by_ref()
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty())
                    .collect();

                let length = head.iter().find_map(|line| {
                    line.to_lowercase()
                        .strip_prefix("content-length: ")?
                        .parse()
                        .ok()
                });
                messages.lock().extend(serde_json::from_reader(
                    stream.by_ref().take(length.unwrap_or(0)),
                ));
                stream
                    .get_mut()
                    .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                    .ok();
            }
        });
    }

    fn shell(&self, line: &str) -> Command {
        let folders = [self.shared.path().to_owned(), program().with_file_name("")].into_iter();
        let path = std::env::join_paths(
            folders.chain(std::env::split_paths(&std::env::var_os("PATH").unwrap())),
        );
        let line = format!("export TWINSITE_CLIENT=meet/people/admin/client.toml\n{line}");
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.switch, "sh", "-ec", &line])
            .current_dir(&self.desk);
        command.env("PATH", path.unwrap());
        command
    }

    /// Runs a command on the operator's machine.
    pub(super) fn try_out(&self, line: &str) -> CommandOutput {
        run_command_within(self.shell(line), Duration::from_mins(6))
    }

    /// Like `try_out`, for a command that must succeed. Returns its output.
    #[track_caller]
    pub(super) fn type_in(&self, line: &str) -> String {
        let output = self.try_out(line);
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output.out
    }

    /// Starts a server on the operator's machine.
    pub(super) fn start(&mut self, name: &str, line: &str) {
        let child = self
            .shell(&format!("exec {line}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        self.servers.insert(name.to_owned(), child);
    }

    pub(super) fn stop(&mut self, name: &str) {
        let mut child = self.servers.remove(name).unwrap();
        child.kill().and_then(|()| child.wait()).unwrap();
    }

    /// Runs a command that invites a host, and types the command that it prints on that host.
    pub(super) fn invite(&self, line: &str, address: &str) {
        let mut child = self.shell(line).stdout(Stdio::piped()).spawn().unwrap();
        for printed in BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok)
        {
            if printed.trim_start().starts_with("twinsite join ") {
                self.host(address).must(&printed);
            }
        }
        assert!(child.wait().unwrap().success(), "{line}");
    }

    /// Boots a bare host, and installs the package.
    pub(super) fn boot(&mut self, address: &str) {
        self.boot_bare(address);
        self.host(address).must("dpkg --install /mnt/twinsite.deb");
    }

    /// Boots a host without the package.
    pub(super) fn boot_bare(&mut self, address: &str) {
        self.booted += 1;
        let name = format!("host{}", self.booted);
        let host = DebianContainer::boot(&name, &self.root, self.shared.path());
        self.connect(&host, address);

        host.must(PREPARE_HOST);
        let key = host.must("cat /etc/ssh/ssh_host_ed25519_key.pub");
        self.type_in(&format!("echo '{address} {key}' >> known_hosts"));
        self.hosts.insert(address.to_owned(), host);
    }

    /// Gives a booted host its cable and its address.
    fn connect(&self, host: &DebianContainer, address: &str) {
        let init = host.init();
        self.type_in(&format!(
            "ip link add port{init} type veth peer name eth0 netns {init} && ip link set \
             port{init} master switch up && ip neighbour flush all"
        ));
        Self::configure(host, address);
    }

    /// Replaces a host's cable with one that delays the frames in each direction.
    pub(super) fn lengthen_cable(&mut self, address: &str, delay: Duration) {
        let init = self.host(address).init();
        self.type_in(&format!("ip link delete port{init}"));

        let ends = [format!("port{init}"), "eth0".to_owned()];
        self.delay_lines
            .push(DelayLine::new(&self.switch, ends, delay));
        self.type_in(&format!(
            "ip link set eth0 netns {init} && ip link set port{init} master switch up && ip \
             neighbour flush all"
        ));
        Self::configure(self.host(address), address);
    }

    fn configure(host: &DebianContainer, address: &str) {
        let address = format!("{address}/8");
        host.network(&["ip", "link", "set", "eth0", "up"]);
        host.network(&["ip", "address", "add", &address, "dev", "eth0"]);
        host.network(&["ip", "route", "add", PUBLIC_NETWORK, "dev", "eth0"]);
        host.network(&["ip", "route", "add", "default", "via", DESK]);
    }

    /// Reboots all hosts together. Their services start long before their addresses come.
    pub(super) fn reboot_with_late_addresses(&mut self) {
        std::thread::scope(|scope| {
            for host in self.hosts.values_mut() {
                scope.spawn(|| host.reboot());
            }
        });

        std::thread::sleep(ADDRESS_DELAY);
        for (address, host) in &self.hosts {
            self.connect(host, address);
        }
    }

    /// Cuts a host off, and discards it.
    pub(super) fn lose(&mut self, address: &str) {
        let host = self.hosts.remove(address).unwrap();
        host.network(&["ip", "link", "delete", "eth0"]);
        let init = Pid::from_raw(host.init().try_into().unwrap()).unwrap();
        kill_process(init, Signal::KILL).unwrap();
    }

    pub(super) fn host(&self, address: &str) -> &DebianContainer {
        &self.hosts[address]
    }
}

impl Drop for Field {
    fn drop(&mut self) {
        for server in self.servers.values_mut() {
            server.kill().and_then(|()| server.wait()).ok();
        }
        self.hosts.clear();
        Command::new("ip")
            .args(["netns", "delete", &self.switch])
            .status()
            .ok();
    }
}
