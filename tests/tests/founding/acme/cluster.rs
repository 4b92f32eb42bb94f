//! A cluster that `init --https` creates, in network namespaces beside a certificate authority.

use super::super::SOON;
use super::super::hosts::{self, DESK, Hosts};
use super::authority::{Authority, FALLBACK, PRIMARY, trusting};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use serde_json::Value;
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;
use twinsite_tests::{in_namespace, require, retry};

pub(super) const NAME: &str = "meet.example.org";
pub(super) const FLOATING: &str = "203.0.113.10";
pub(super) const NODES: [(&str, &str); 3] = [
    ("gra-1", "10.1.0.1"),
    ("sbg-1", "10.2.0.1"),
    ("wit-1", "10.3.0.1"),
];
pub(super) const CLIENT: &str = "--client meet/people/admin/client.toml";

pub(super) struct AcmeCluster {
    pub(super) hosts: Hosts,
    pub(super) authority: Authority,
}

pub(super) fn host_of(node: &str) -> &'static str {
    NODES.iter().find(|(name, _)| *name == node).unwrap().1
}

/// Requests a page from the floating IP, trusting these PEM roots. Returns the server's certificate
/// in hexadecimal.
pub(super) fn fetch(name: &str, root: &str) -> io::Result<String> {
    let stream = TcpStream::connect_timeout(
        &format!("{FLOATING}:443").parse().unwrap(),
        Duration::from_secs(1),
    )?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;

    let server = ServerName::try_from(name.to_owned()).unwrap();
    let mut tls = StreamOwned::new(
        ClientConnection::new(Arc::new(trusting(root)), server).unwrap(),
        stream,
    );
    write!(
        tls,
        "GET /health HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n"
    )?;

    let mut status = [0; 12];
    tls.read_exact(&mut status)?;
    if &status != b"HTTP/1.1 200" {
        return Err(io::Error::other(String::from_utf8_lossy(&status)));
    }

    Ok(tls.conn.peer_certificates().unwrap()[0]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect::<Vec<_>>()
        .concat())
}

impl AcmeCluster {
    /// Runs `init` and starts the authority; `None` if this machine cannot run the test.
    pub(super) fn create(lifetime: Duration) -> Option<Self> {
        require("pebble").and(require("curl"))?;
        let hosts = hosts::are_possible().then(Hosts::new)?;
        let authority = Authority::start(&hosts, FLOATING, lifetime);
        hosts.run(
            DESK,
            &format!(
                "twinsite init --site gra=10.1.0.1 --site sbg=10.2.0.1 --witness wit=10.3.0.1 \
                 --instance gra=10.1.0.1:3443 --announce gra=192.0.2.10 --instance \
                 sbg=10.2.0.1:3443 --announce sbg=198.51.100.10 --floating-ip {FLOATING} \
                 --interface eth0 --https {NAME}"
            ),
        );
        Some(Self { hosts, authority })
    }

    /// Changes the text of the specification on the operator's machine.
    pub(super) fn edit(&self, change: impl FnOnce(String) -> String) {
        let file = self.hosts.folder.path().join("meet/cluster.toml");
        fs::write(&file, change(fs::read_to_string(&file).unwrap())).unwrap();
    }

    /// Adds keys to `[acme]`.
    pub(super) fn set(&self, keys: &str) {
        self.edit(|text| text.replacen("[acme]\n", &format!("[acme]\n{keys}\n"), 1));
    }

    /// Lets the cluster fail over any number of times.
    pub(super) fn allow_failovers(&self) {
        self.edit(|text| text + "\n[policy]\nfailovers_max = 100\n");
    }

    /// Copies the files to the hosts, and starts them.
    pub(super) fn start(&self) {
        self.hosts
            .run(DESK, "twinsite init --spec meet/cluster.toml");
        self.start_nodes(&NODES);
    }

    pub(super) fn start_nodes(&self, nodes: &[(&str, &str)]) {
        for &(name, host) in nodes {
            self.hosts.run(
                host,
                &format!(
                    "cp -r meet/hosts/{name}/. /etc/twinsite/ && mkdir /run/twinsite/announced"
                ),
            );

            if name != "wit-1" {
                self.hosts.run(
                    host,
                    &format!(
                        "setsid twinsite meeting-instance --listen {host}:3443 --name {name} \
                         --announced-file /run/twinsite/announced/{name} >/dev/null 2>&1 &"
                    ),
                );
            }
            self.start_units(host, "twinsite-guardian twinsite-node");
        }
    }

    pub(super) fn start_units(&self, host: &str, units: &str) {
        self.hosts.run(
            host,
            &format!(
                "grep -q {PRIMARY} /etc/hosts || echo '{DESK} {PRIMARY} {FALLBACK}' >> \
                 /etc/hosts\n\
                 rm -f /etc/resolv.conf && echo 'nameserver 127.0.0.1' > /etc/resolv.conf\n\
                 RUST_LOG=twinsite=info SSL_CERT_FILE=$PWD/authority.pem systemctl enable --now \
                 {units}"
            ),
        );
    }

    /// Kills a node's process, and waits for its end.
    pub(super) fn kill(&self, node: &str) {
        let pid = "/run/twinsite/twinsite-node.pid";
        self.hosts.run(
            host_of(node),
            &format!("kill -9 $(cat {pid}); flock {pid} true"),
        );
    }

    /// Starts a killed node, and waits until a failover is possible again.
    pub(super) fn restart(&self, node: &str) {
        self.start_units(host_of(node), "twinsite-node");
        self.wait_for_standby();
    }

    pub(super) fn wait_for_standby(&self) {
        self.wait("status", "all nodes", twinsite_tests::all_are_reporting);
        self.wait("switchover --plan", "a standby", |_| true);
    }

    /// Runs a command as the operator.
    #[track_caller]
    pub(super) fn run(&self, command: &str) -> String {
        self.hosts
            .run(DESK, &format!("twinsite {command} {CLIENT}"))
    }

    /// Waits until the JSON output of a command meets a condition.
    #[track_caller]
    pub(super) fn wait(&self, command: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        retry(what, SOON, || {
            let output = self
                .hosts
                .shell(DESK, &format!("twinsite {command} --json {CLIENT}"));
            let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
            if output.status.success() && holds(&json) {
                Ok(json)
            } else {
                Err(format!("{output:?}"))
            }
        })
    }

    /// Waits until the entry of a certificate meets a condition.
    #[track_caller]
    pub(super) fn wait_for_entry(
        &self,
        host: &str,
        what: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Value {
        let entry = |list: &Value| {
            let is_managed =
                |entry: &&Value| entry["hosts"][0] == host && entry["status"] != "from files";
            list["certificates"]
                .as_array()?
                .iter()
                .find(is_managed)
                .cloned()
        };
        entry(&self.wait("certificate list", what, |list| {
            entry(list).as_ref().is_some_and(&holds)
        }))
        .unwrap()
    }

    /// Waits until clients get a certificate from the authority with another serial number, and
    /// returns that.
    #[track_caller]
    pub(super) fn wait_for_new(&self, former: &str) -> String {
        let entry = self.wait_for_entry(NAME, "a new certificate", |it| {
            it["serial"].is_string() && it["serial"] != former
        });
        let serial = entry["serial"].as_str().unwrap().to_owned();
        retry("clients get it", SOON, || match self.fetch(NAME) {
            Ok(certificate) if certificate.contains(&serial) => Ok(()),
            other => Err(format!("{:?}", other.map(|_| "another certificate"))),
        });
        serial
    }

    pub(super) fn fetch(&self, name: &'static str) -> io::Result<String> {
        let root = self.authority.root.clone();
        in_namespace(&self.hosts.namespace(DESK), move || fetch(name, &root))
    }

    pub(super) fn owner(&self) -> String {
        twinsite_tests::owner(&self.wait("status", "an owner", |status| {
            twinsite_tests::owner(status).is_some()
        }))
        .unwrap()
    }

    /// Waits for a new owner. Its first response must already have a valid certificate, which is
    /// returned.
    #[track_caller]
    pub(super) fn wait_for_takeover(&self, former: &str) -> String {
        let first = retry("a response of the next owner", SOON, || {
            match self.fetch(NAME) {
                Err(error) if error.kind() != io::ErrorKind::InvalidData => Err(error),
                result => Ok(result),
            }
        });
        assert_ne!(self.owner(), former);
        first.expect("the next owner has a valid certificate")
    }

    /// Returns the metrics of all running nodes.
    pub(super) fn metrics(&self) -> String {
        let urls = NODES
            .map(|(_, host)| format!("http://{host}:7102/metrics"))
            .join(" ");
        String::from_utf8(
            self.hosts
                .shell(DESK, &format!("curl -sm 2 --noproxy '*' {urls}"))
                .stdout,
        )
        .unwrap()
    }

    /// Whether a node raises the alarm about orders.
    pub(super) fn has_alarm(&self) -> bool {
        let is_raised = |line: &str| {
            line.contains("alarm=\"certificate-not-renewed\"") && !line.ends_with(" 0")
        };
        self.metrics().lines().any(is_raised)
    }
}

impl Drop for AcmeCluster {
    #[allow(clippy::print_stderr, reason = "the logs explain a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (name, host) in &NODES {
                for (process, count) in [("node", 15), ("guardian", 3)] {
                    let path = self
                        .hosts
                        .of(host)
                        .join(format!("var/lib/twinsite/twinsite-{process}.log"));
                    let log = fs::read_to_string(path).unwrap_or_default();
                    let lines: Vec<_> = log.lines().collect();
                    eprintln!(
                        "--- {name}, {process}\n{}",
                        lines[lines.len().saturating_sub(count)..].join("\n")
                    );
                }
            }
        }
    }
}
