//! The playbooks with the example inventory and cluster: five bare machines become a cluster, which
//! is upgraded node by node under load.

use super::participant::Participant;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use twinsite_model::{ClusterName, NodeId};
use twinsite_pki::CertificateAuthority;
use twinsite_tests::{CommandOutput, DebianContainer, in_namespace, require, run_command, skip};

const PLAYBOOKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/ansible");
const CLUSTER: &str = include_str!("../../../deploy/example/cluster.toml");

/// Each host of the example with its addresses: its own, and those of the meeting instances on it.
const HOSTS: [(&str, &[&str]); 5] = [
    ("gra-1", &["10.1.0.1", "10.1.0.11", "10.1.0.12"]),
    ("gra-2", &["10.1.0.2", "10.1.0.13"]),
    ("sbg-1", &["10.2.0.1", "10.2.0.11", "10.2.0.12"]),
    ("sbg-2", &["10.2.0.2", "10.2.0.13"]),
    ("wit-1", &["10.3.0.1"]),
];
/// The floating IP of the example.
const FLOATING: &str = "203.0.113.10";
const ASK_EVERY: Duration = Duration::from_millis(50);

fn ansible(arguments: &[&str]) -> Command {
    let mut command = Command::new("ansible-playbook");
    command
        .args(["--inventory", "inventory.yml"])
        .args(arguments)
        .current_dir(PLAYBOOKS);
    command.env("ANSIBLE_NOCOLOR", "1").env("LC_ALL", "C.UTF-8");
    command
}

#[test]
fn the_playbooks_are_well_formed() {
    if require("ansible-playbook").is_some() {
        run_command(ansible(&["--syntax-check", "site.yml", "upgrade.yml"])).assert_success();
    }
}

/// The machines on one switch, which runs in a network namespace.
struct Network {
    machines: Vec<(&'static str, DebianContainer)>,
    switch: String,
}

impl Network {
    fn new(root: &Path, shared: &Path) -> Self {
        let switch = format!("twplay{}", std::process::id());
        ip(&["netns", "add", &switch]);
        let mut this = Self {
            machines: Vec::new(),
            switch,
        };
        this.on_switch(&["link", "add", "switch", "type", "bridge"]);
        this.on_switch(&["link", "set", "switch", "up"]);
        this.on_switch(&["address", "add", "10.9.9.9/8", "dev", "switch"]);
        this.on_switch(&["route", "add", &format!("{FLOATING}/32"), "dev", "switch"]);

        for (name, addresses) in HOSTS {
            let machine = DebianContainer::boot(name, root, shared);
            let init = machine.init().to_string();
            this.on_switch(&[
                "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", &init,
            ]);
            this.on_switch(&["link", "set", name, "master", "switch", "up"]);
            machine.network(&["ip", "link", "set", "eth0", "up"]);

            for address in addresses {
                machine.network(&[
                    "ip",
                    "address",
                    "add",
                    &format!("{address}/8"),
                    "dev",
                    "eth0",
                ]);
            }

            machine.network(&[
                "ip",
                "route",
                "add",
                &format!("{FLOATING}/32"),
                "dev",
                "eth0",
            ]);
            fs::write(shared.join(addresses[0]), init).unwrap();
            this.machines.push((name, machine));
        }
        this
    }

    fn on_switch(&self, arguments: &[&str]) {
        ip(&[&["-n", &self.switch], arguments].concat());
    }

    fn machine(&self, name: &str) -> &DebianContainer {
        &self
            .machines
            .iter()
            .find(|(known, _)| *known == name)
            .unwrap()
            .1
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.machines.clear();
        ip(&["netns", "delete", &self.switch]);
    }
}

#[track_caller]
fn ip(arguments: &[&str]) {
    let mut command = Command::new("ip");
    command.args(arguments);
    let output = run_command(command);
    assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
}

/// Writes the files that operators put beside the playbooks.
fn write_files(shared: &Path) {
    let package = super::package::pack(shared);
    fs::rename(package, shared.join("twinsite.deb")).unwrap();

    let (before, _redis) = CLUSTER.split_once("[sessions]").unwrap();
    fs::write(
        shared.join("cluster.toml"),
        format!("{before}[sessions]\nstore = \"embedded\"\n"),
    )
    .unwrap();
    let authority = CertificateAuthority::new(&ClusterName::new("meet").unwrap()).unwrap();
    for (id, (name, addresses)) in (1..).zip(HOSTS) {
        let folder = shared.join("credentials").join(name);
        fs::create_dir_all(&folder).unwrap();
        let node = authority
            .node(NodeId(id), &[addresses[0].parse().unwrap()])
            .unwrap();
        fs::write(folder.join("node.pem"), node.certificate).unwrap();
        fs::write(folder.join("node.key"), node.key).unwrap();
    }
    fs::write(shared.join("credentials/ca.pem"), authority.pem()).unwrap();

    // Replaces ssh, whose last two arguments are the host and the command, because the machines run
    // no SSH server.
    let enter = "#!/bin/sh\n\
         for argument; do host=$command; command=$argument; done\n\
         exec nsenter --target \"$(cat \"$(dirname \"$0\")/$host\")\" --all -- /bin/sh -c \
         \"$command\"\n";
    fs::write(shared.join("enter"), enter).unwrap();
    fs::set_permissions(shared.join("enter"), fs::Permissions::from_mode(0o755)).unwrap();
}

/// Runs a playbook to completion.
#[track_caller]
fn play(playbook: &str, shared: &Path) -> CommandOutput {
    let path = |file: &str| shared.join(file).display().to_string();
    let variables = serde_json::json!({
        "twinsite_package": path("twinsite.deb"),
        "twinsite_cluster_file": path("cluster.toml"),
        "twinsite_credentials": path("credentials"),
        "ansible_ssh_executable": path("enter"),
        "ansible_ssh_transfer_method": "piped",
        "ansible_python_interpreter": "/usr/bin/python3",
        "ansible_user": "root", // a bare machine has no sudo
    });

    let mut command = ansible(&["--extra-vars", &variables.to_string(), playbook]);
    command
        .env("HOME", shared)
        .env("ANSIBLE_SSH_ARGS", "")
        .env("ANSIBLE_PIPELINING", "1")
        .stdin(Stdio::null());

    let output = command.output().unwrap();
    let result = CommandOutput {
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
        code: output.status.code().unwrap_or(-1),
    };
    assert_eq!(result.code, 0, "{playbook}: {}{}", result.out, result.err);
    result
}

/// Sends one request through the floating IP on a new connection.
fn ask() -> io::Result<String> {
    let address: SocketAddr = format!("{FLOATING}:80").parse().map_err(io::Error::other)?;
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2))?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(
        b"GET /.well-known/twinsite HTTP/1.1\r\nHost: meet\r\nConnection: close\r\n\r\n",
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.lines().next().unwrap_or_default().to_owned())
}

#[test]
fn five_bare_machines_become_a_cluster_and_are_upgraded_while_it_serves() {
    let Some(root) = DebianContainer::root() else {
        skip("there is no Debian to try them on; `cargo xtask accept packages` makes one, as root");
        return;
    };
    if require("ansible-playbook").is_none() {
        return;
    }
    let shared = tempfile::tempdir().unwrap();
    write_files(shared.path());
    let network = Network::new(&root, shared.path());
    play("site.yml", shared.path());
    for (name, addresses) in HOSTS {
        // Instances are numbered as in the inventory: two at the first host of a site, one at the
        // second.
        let first = if name.ends_with('1') { 1 } else { 3 };
        for (number, address) in (first..).zip(&addresses[1..]) {
            let instance = format!("{}-meet-{number}", &name[..3]);
            network.machine(name).must(&format!(
                "systemd-run --unit={instance} --property=DynamicUser=yes twinsite \
                 meeting-instance --listen {address}:3443 --name {instance} --announced-file \
                 /run/twinsite/announced/{instance}"
            ));
        }
    }
    let witness = network.machine("wit-1");
    let status = "twinsite status --json | tr --delete ' \\n' | grep --quiet";
    witness.wait(&format!("{status} '\"tolerated_failures\":2'"));
    witness.wait(&format!("{status} '\"held_by\":\\[{{\"node\"'"));

    let done = Arc::new(AtomicBool::new(false));
    let over = Arc::clone(&done);
    let switch = network.switch.clone();
    let client = std::thread::spawn(move || {
        in_namespace(&switch, move || {
            let mut answers = Vec::new();
            while !over.load(Ordering::Relaxed) {
                answers.push(ask().unwrap_or_else(|error| error.to_string()));
                std::thread::sleep(ASK_EVERY);
            }
            answers
        })
    });
    let processes = || HOSTS.map(|(name, _)| network.machine(name).must("pidof twinsite"));
    let before = processes();
    let participant = Participant::join(&network.switch, FLOATING);
    play("upgrade.yml", shared.path());
    participant.assert_connected();
    done.store(true, Ordering::Relaxed);
    let answers = client.join().unwrap();
    assert!(
        before
            .iter()
            .zip(processes())
            .all(|(before, after)| *before != after),
        "{before:?}"
    );
    let failed: Vec<_> = answers
        .iter()
        .filter(|answer| !answer.starts_with("HTTP/1.1 200"))
        .collect();
    assert!(
        answers.len() > 20 && failed.is_empty(),
        "{} of {}: {failed:?}",
        failed.len(),
        answers.len()
    );
    witness.wait(&format!("{status} '\"tolerated_failures\":2'"));
}
