//! A lab with 10 ms between its sites, a router that filters source addresses, and a record of the
//! hosts that send from the address.

use super::traffic::{Clients, Kind, Record, Records, start_upstream};
use crate::address::exec_provider::ExecProvider;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use twinsite_lab::layout::{HTTP_PORT, HTTPS_PORT};
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{HumanDuration, ProviderKind, ServerName, from_toml};
use twinsite_tests::{CommandOutput, PersistentLab, in_namespace, owner, retry, run, run_command};

pub(super) const SOON: Duration = Duration::from_secs(60);
const UPSTREAM_PORT: u16 = 4_000;
const CANDIDATES: [&str; 4] = ["gra-1", "gra-2", "sbg-1", "sbg-2"];

pub(super) struct Fixture {
    pub(super) clients: Clients,
    _upstreams: Vec<Runtime>,
    /// The hosts that have sent from the address, in order, without direct repetitions.
    senders: Arc<Mutex<Vec<&'static str>>>,
    provider: Option<ExecProvider>,
    _logs: LogsAfterPanic,
    pub(super) lab: PersistentLab,
}

/// Prints the nodes' logs before the lab removes them.
struct LogsAfterPanic(PathBuf);

impl Drop for LogsAfterPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for host in CANDIDATES {
                println!(
                    "{host}:\n{}",
                    std::fs::read_to_string(self.0.join(host).join("node.log")).unwrap_or_default()
                );
            }
        }
    }
}

impl Fixture {
    pub(super) fn start(is_ipv6: bool, is_routed: bool) -> Self {
        let files = getrlimit(Resource::Nofile);
        setrlimit(
            Resource::Nofile,
            rustix::process::Rlimit {
                current: files.maximum,
                ..files
            },
        )
        .unwrap();

        let options = [
            "--https",
            "--instances-per-site",
            "1",
            "--announce",
            "site",
            "--ipv6",
        ];

        let lab = PersistentLab::up(
            "kept",
            &options[..5 + usize::from(is_ipv6)],
            &[("RUST_LOG", "info")],
        );
        for (from, to) in [("gra", "sbg"), ("sbg", "gra")] {
            lab.done("link", &[from, to, "--delay", "5ms"]);
        }

        let mut spec = from_toml(&lab.ask(&["spec", "show"]).assert_success().out).unwrap();
        let records = Records::default();
        let upstreams = spec.upstreams.iter_mut().map(|upstream| {
            let address = SocketAddr::new(
                address_of(&lab, upstream.name.as_str(), "eth1"),
                UPSTREAM_PORT,
            );
            upstream.address = address.to_string();
            start_upstream(
                &lab.namespace(upstream.name.as_str()),
                address,
                records.clone(),
            )
        });

        let upstreams = upstreams.collect();
        let hardware = CANDIDATES.map(|host| {
            (
                host,
                lab.run_on(host, "cat /sys/class/net/eth0/address")
                    .trim()
                    .to_owned(),
            )
        });
        let hardware = BTreeMap::from(hardware);
        let provider = is_routed.then(|| use_provider(&lab, &mut spec, hardware.clone()));
        lab.apply(&spec);

        let address = spec.floating_ips[0].address;
        let router = lab.namespace("clients");
        let authority = lab.directory().join("ca.pem");
        let clients = Clients::new(
            &router,
            SocketAddr::new(address.unwrap(), HTTPS_PORT),
            &authority,
            records,
        );

        let logs = LogsAfterPanic(lab.directory());
        let this = Self {
            _logs: logs,
            clients,
            _upstreams: upstreams,
            senders: watch_senders(&router, address.unwrap(), hardware),
            provider,
            lab,
        };
        this.settle();
        this
    }

    /// Waits until no address moves, and returns the status.
    pub(super) fn settle(&self) -> Value {
        self.lab.wait("a quiet cluster", |status| {
            let ip = &status["floating_ips"][0];
            let is_up = |node: &Value| node["heard"] == true;
            ip["moving"].is_null()
                && ip["failover"]["possible"] == true
                && status["nodes"].as_array().unwrap().iter().all(is_up)
        })
    }

    /// Replaces the lab's `body_idle_timeout` in all routes.
    pub(super) fn set_body_idle_timeout(&self, timeout: Duration) {
        let mut spec = from_toml(&self.lab.ask(&["spec", "show"]).assert_success().out).unwrap();
        for route in &mut spec.routes {
            route.body_idle_timeout = HumanDuration(timeout);
        }
        self.lab.apply(&spec);
        self.settle();
    }

    /// Adds a usual stateful firewall with a strict reverse path filter. It has no rule for the
    /// relay.
    pub(super) fn add_firewall(&self, host: &str) {
        let rules = format!(
            "table inet host {{
              chain sources {{
                type filter hook prerouting priority 10
                tcp dport {HTTPS_PORT} fib saddr . mark . iif oif missing drop
              }}
              chain input {{
                type filter hook input priority 10; policy drop
                iifname {{ lo, eth1 }} accept
                meta l4proto {{ icmp, icmpv6 }} accept
                ct state established, related accept
                ct state invalid drop
                tcp dport {{ {HTTP_PORT}, {HTTPS_PORT} }} tcp flags & (syn | ack) == syn accept
                reject
              }}
              chain forward {{
                type filter hook forward priority 10; policy drop
              }}
            }}\n"
        );
        let file = self.lab.directory().join("firewall.nft");
        std::fs::write(&file, rules).unwrap();
        self.lab.run_on(host, &format!("nft -f {}", file.display()));
    }

    /// Runs commands of `nft` on a host, after it has added the table `inet test`.
    pub(super) fn nft(&self, host: &str, commands: &str) {
        let file = self.lab.directory().join("commands.nft");
        std::fs::write(&file, format!("add table inet test\n{commands}\n")).unwrap();
        self.lab.run_on(host, &format!("nft -f {}", file.display()));
    }

    /// Adds a rule in a chain of its own. `hook` has the chain's type, hook and priority.
    pub(super) fn add_rule(&self, host: &str, hook: &str, rule: &str) {
        let chain = format!("inet test chain{}", fastrand::u32(..));
        self.nft(
            host,
            &format!("add chain {chain} {{ type {hook}; }}\nadd rule {chain} {rule}"),
        );
    }

    pub(super) fn switch_to(&self, node: &str) {
        if owner(&self.settle()).unwrap() != node {
            retry("a switchover", SOON, || {
                succeeded(self.lab.ask(&["switchover", "--to", node]))
            });
        }
    }

    pub(super) fn private_address(&self, host: &str) -> IpAddr {
        address_of(&self.lab, host, "eth1")
    }

    pub(super) fn config(&self, node: &str) -> PathBuf {
        self.lab.directory().join(node).join("node.toml")
    }

    pub(super) fn reload(&self, node: &str) {
        self.settle();
        retry("a reload", SOON, || {
            succeeded(run(&[
                "reload",
                "--config",
                self.config(node).to_str().unwrap(),
            ]))
        });
    }

    /// Waits until every client has received data since this call, and returns their records.
    pub(super) fn wait_for_data(&self, limit: Duration) -> Vec<(Kind, Record)> {
        let began = Instant::now();
        retry("data for every client", limit, || {
            let records = self.clients.records.all();
            let waiting: Vec<_> = records
                .iter()
                .filter(|(_, it)| it.heard_at.is_none_or(|at| at < began))
                .collect();
            let problem = waiting
                .first()
                .map(|first| format!("{} wait, such as {first:?}", waiting.len()));
            problem.map_or(Ok(records), Err)
        })
    }

    pub(super) fn closes(&self) -> usize {
        self.wait_for_data(SOON)
            .iter()
            .map(|(_, record)| record.closes)
            .sum()
    }

    /// Returns the hosts that have sent from the address since the last call.
    pub(super) fn take_senders(&self) -> Vec<&'static str> {
        std::mem::take(&mut *self.senders.lock())
    }

    /// Keeps the provider from changing the route, until the result is dropped.
    pub(super) fn hold_route(&self) -> impl Drop {
        self.provider.as_ref().unwrap().hold()
    }

    pub(super) const fn is_routed(&self) -> bool {
        self.provider.is_some()
    }
}

fn succeeded(output: CommandOutput) -> Result<(), String> {
    if output.code == 0 {
        Ok(())
    } else {
        Err(output.out + &output.err)
    }
}

fn address_of(lab: &PersistentLab, host: &str, interface: &str) -> IpAddr {
    let listed: Value =
        serde_json::from_str(&lab.run_on(host, &format!("ip -json address show dev {interface}")))
            .unwrap();
    let mut addresses = listed[0]["addr_info"].as_array().unwrap().iter();
    let own = addresses
        .find(|it| it["scope"] == "global" && it["prefixlen"] != 32 && it["prefixlen"] != 128);
    own.unwrap()["local"].as_str().unwrap().parse().unwrap()
}

/// Replaces the floating IP with a routed one. The router drops its packets from every host but the
/// route's.
fn use_provider(
    lab: &PersistentLab,
    spec: &mut ClusterSpec,
    hardware: BTreeMap<&'static str, String>,
) -> ExecProvider {
    let ip = &mut spec.floating_ips[0];
    let (address, family) = if ip.address.unwrap().is_ipv4() {
        ("10.88.0.99", "ip")
    } else {
        ("fd88::99", "ip6")
    };
    ip.address = address.parse().ok();
    ip.provider = ProviderKind::Exec;
    ip.interface = Some("lo".to_owned().try_into().unwrap());
    for node in spec.nodes.iter_mut().filter(|node| node.kind.may_own()) {
        node.provider_server = Some(ServerName::new(node.name.as_str()).unwrap());
    }

    let router = lab.namespace("clients");
    let hosts = BTreeMap::from(CANDIDATES.map(|host| (host, address_of(lab, host, "eth0"))));

    let provider = ExecProvider::start(&lab.directory(), Duration::from_millis(500), move |to| {
        let rule = format!(
            "iifname br0 {family} saddr {address} ether saddr != {} drop",
            hardware[to]
        );
        let table = format!(
            "table inet sources {{\n\
             chain rules {{\n\
             type filter hook prerouting priority 0\n\
             {rule}\n\
             }}\n\
             }}"
        );

        let filter = format!("nft 'add table inet sources; delete table inet sources; {table}'");
        let mut command = Command::new("ip");
        command.args([
            "netns",
            "exec",
            &router,
            "sh",
            "-ec",
            &format!("{filter}; ip route replace {address} via {}", hosts[to]),
        ]);
        run_command(command).assert_success();
    });

    provider.add_to(&lab.directory().join("wit-1/node.toml"));
    lab.done("kill", &["wit-1"]);
    lab.done("start", &["wit-1"]);
    provider
}

/// Captures at the router, ahead of its filter.
fn watch_senders(
    router: &str,
    address: IpAddr,
    hardware: BTreeMap<&'static str, String>,
) -> Arc<Mutex<Vec<&'static str>>> {
    let mut frames = in_namespace(router, || {
        let bridge = pnet_datalink::interfaces()
            .into_iter()
            .find(|it| it.name == "br0")
            .unwrap();
        let config = pnet_datalink::Config {
            promiscuous: false,
            ..pnet_datalink::Config::default()
        };
        let Ok(pnet_datalink::Channel::Ethernet(_, frames)) =
            pnet_datalink::channel(&bridge, config)
        else {
            panic!("no capture")
        };
        frames
    });

    let (offset, source) = match address {
        IpAddr::V4(address) => (26, address.octets().to_vec()),
        IpAddr::V6(address) => (22, address.octets().to_vec()),
    };

    let hosts: Vec<_> = hardware
        .into_iter()
        .map(|(host, mac)| {
            (
                host,
                mac.parse::<pnet_datalink::MacAddr>().unwrap().octets(),
            )
        })
        .collect();

    let senders = Arc::new(Mutex::new(Vec::new()));
    let wanted = Arc::downgrade(&senders);
    std::thread::spawn(move || {
        while let (Ok(frame), Some(senders)) = (frames.next(), wanted.upgrade()) {
            let host = hosts
                .iter()
                .find(|(_, mac)| frame[6..12] == *mac && frame[offset..].starts_with(&source));
            let mut senders = senders.lock();
            if let Some((host, _)) = host.filter(|(host, _)| senders.last() != Some(host)) {
                senders.push(*host);
            }
        }
    });
    senders
}
