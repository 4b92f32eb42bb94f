//! A cluster as `init` writes it: one host at each site with its instance, and a witness and
//! clients beyond a router.
//!
//! The peers use `eth0`. The public side is `eth1`, and the switch's namespace is its router.

use super::SOON;
use super::hosts::{DESK, Hosts};
use crate::address::exec_provider::ExecProvider;
use serde_json::Value;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{ProviderKind, ServerName, from_toml, to_toml};
use twinsite_tests::{CommandOutput, owner, program, retry, run_command};

pub(super) const GRA: &str = "10.1.0.1";
pub(super) const SBG: &str = "10.2.0.1";
pub(super) const WITNESS: &str = "10.3.0.1";
pub(super) const ROUTER: &str = "switch";
pub(super) const FLOATING: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 10)), 80);
pub(super) const SECOND_ENTRANCE: &str = "2001:db8:1::2";
/// Each host with its port at the switch, its bridge, its public network and its number there.
const PUBLIC: [(&str, &str, &str, &str, u8); 4] = [
    (GRA, "gra", "near", "203.0.113", 1),
    (SBG, "sbg", "near", "203.0.113", 2),
    (WITNESS, "wit", "far", "198.51.100", 3),
    (DESK, "desk", "far", "198.51.100", 9),
];

/// Time that the provider takes for a move.
const PROVIDER_DELAY: Duration = Duration::from_secs(3);

pub(super) struct TwoSites(pub(super) Hosts, pub(super) Option<ExecProvider>);

impl TwoSites {
    /// Creates the network, without a cluster.
    pub(super) fn network() -> Self {
        let this = Self(Hosts::new(), None);
        let router = this.0.namespace(ROUTER);
        this.sh(
            ROUTER,
            "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.arp_ignore=1",
        );
        for (_, _, bridge, network, number) in PUBLIC.into_iter().step_by(2) {
            let add =
                format!("ip link add {bridge} address 02:00:00:00:00:0{number} up type bridge");
            this.sh(
                ROUTER,
                &format!("{add}; ip address add {network}.254/24 dev {bridge}"),
            );
        }

        for (host, port, bridge, network, number) in PUBLIC {
            let connect = format!(
                "ip route delete 203.0.113.0/24; ip link add eth1 address 02:00:00:00:01:0{number} up type veth peer name {port} netns {router}
                 ip -n {router} link set {port} master {bridge} up
                 ip address add {network}.{number}/24 dev eth1; ip route add default via {network}.254"
            );
            this.sh(host, &connect);
        }
        this
    }

    /// Creates the network and the hosts' files.
    pub(super) fn new(edit: impl FnOnce(&mut ClusterSpec)) -> Self {
        let mut this = Self::network();
        let router = this.0.namespace(ROUTER);
        let init = format!(
            "twinsite init --site gra={GRA} --site sbg={SBG} --witness wit={WITNESS} --instance \
             gra={GRA}:3443 --announce gra=203.0.113.1 --instance sbg={SBG}:3443 --announce \
             sbg=203.0.113.2 --floating-ip 203.0.113.10 --interface eth1"
        );
        this.0.run(DESK, &init);

        let file = this.0.folder.path().join("meet/cluster.toml");
        let mut spec = from_toml(&fs::read_to_string(&file).unwrap()).unwrap();
        edit(&mut spec);
        if spec.floating_ips[0].reach().is_routed() {
            let route = move |to: &str| route_behind_source_filter(&router, to);
            this.1 = Some(ExecProvider::start(
                this.0.folder.path(),
                PROVIDER_DELAY,
                route,
            ));
        }

        fs::write(file, to_toml(&spec).unwrap()).unwrap();
        this.0.run(DESK, "twinsite init --spec meet/cluster.toml");
        this.install_files();

        // The former owner learns of a new route from the others, and so later than they do.
        if let Some(provider) = this.1.as_ref() {
            provider.add_to(&this.0.of(WITNESS).join("etc/twinsite/node.toml"));
        }
        this
    }

    /// Gives each host the files that `init` has written for it.
    pub(super) fn install_files(&self) {
        for (host, site, ..) in &PUBLIC[..3] {
            let copy = format!("cp -r meet/hosts/{site}-1/. /etc/twinsite");
            self.0
                .run(host, &format!("{copy}; mkdir /run/twinsite/announced"));
        }
    }

    /// Gives the public side IPv6 too. The address of `sbg` is [`SECOND_ENTRANCE`].
    pub(super) fn add_ipv6(&self) {
        self.sh(ROUTER, "sysctl -qw net.ipv6.conf.all.forwarding=1");
        for (host, _, bridge, _, number) in PUBLIC {
            let network = if bridge == "near" {
                "2001:db8:1:"
            } else {
                "2001:db8:2:"
            };
            self.sh(
                ROUTER,
                &format!("ip address replace {network}:fe/64 dev {bridge} nodad"),
            );

            let address = format!("ip address add {network}:{number}/64 dev eth1 nodad");
            self.sh(
                host,
                &format!("{address}; ip route add default via {network}:fe"),
            );
        }
    }

    /// Makes every planned move close the connections.
    pub(super) fn without_relay(self) -> Self {
        for host in [GRA, SBG] {
            self.0.run(
                host,
                "sed -i '1i keep_connections = \"0s\"' /etc/twinsite/node.toml",
            );
        }
        self
    }

    /// Starts the nodes, and waits until `gra` serves and a failover is possible.
    pub(super) fn start(&self) {
        for host in [GRA, SBG, WITNESS] {
            self.0.run(
                host,
                "systemctl enable --now twinsite-guardian twinsite-node",
            );
        }

        if owner(&self.wait("an owner", |status| owner(status).is_some())).unwrap() != "gra-1" {
            self.switch_to("gra");
        }

        // The cluster would otherwise move the leadership in the middle of a test.
        let has_two_entrances = self.wait("the status", |_| true)["floating_ips"][1].is_object();
        self.insist(&[
            "members",
            "lead",
            if has_two_entrances { "wit-1" } else { "sbg-1" },
        ]);
        self.wait("all is well", |status| {
            status["headline"]["severity"] == "good"
        });
    }

    pub(super) fn switch_to(&self, site: &str) {
        self.insist(&["switchover", "--to", site]);
    }

    fn insist(&self, arguments: &[&str]) {
        retry(arguments[0], SOON, || {
            let output = self.ask(arguments);
            if output.code == 0 {
                Ok(())
            } else {
                Err(output.out + &output.err)
            }
        });
    }

    /// Returns a command that runs its arguments in a host's network.
    pub(super) fn command(&self, host: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.0.namespace(host)]);
        command
    }

    #[track_caller]
    pub(super) fn sh(&self, host: &str, script: &str) -> String {
        let mut command = self.command(host);
        command.args(["sh", "-ec", script]);
        run_command(command).assert_success().out
    }

    /// Replaces a host's own firewall rules at a hook.
    pub(super) fn filter(&self, host: &str, hook: &str, rules: &str) {
        let table = format!("table inet own-{hook}");
        let chain = format!("chain rules {{\ntype filter hook {hook} priority 0\n{rules}\n}}");
        self.sh(
            host,
            &format!("nft 'add {table}; delete {table}; {table} {{\n{chain}\n}}'"),
        );
    }

    pub(super) fn ask(&self, arguments: &[&str]) -> CommandOutput {
        let mut command = self.command(DESK);
        command.arg(program()).args(arguments).arg("--client");
        command.arg(self.0.folder.path().join("meet/people/admin/client.toml"));
        run_command(command)
    }

    #[track_caller]
    pub(super) fn wait(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        retry(what, SOON, || {
            self.ask(&["status", "--json"]).json_if(&wanted)
        })
    }
}

/// Lets a provider route the floating IP. A server's name is the host's number in the public
/// network.
pub(super) fn use_provider(spec: &mut ClusterSpec) {
    let ip = &mut spec.floating_ips[0];
    ip.provider = ProviderKind::Exec;
    ip.interface = Some("lo".to_owned().try_into().unwrap());
    for (node, number) in spec
        .nodes
        .iter_mut()
        .filter(|node| node.kind.may_own())
        .zip(["1", "2"])
    {
        node.provider_server = Some(ServerName::new(number).unwrap());
    }
}

/// Routes the floating IP to one host, and drops the packets that another host sends from that
/// address.
fn route_behind_source_filter(router: &str, number: &str) {
    let address = FLOATING.ip();
    let table = "table ip sources";
    let rule =
        format!("iifname near ip saddr {address} ether saddr != 02:00:00:00:01:0{number} drop");
    let chain = format!("chain rules {{\ntype filter hook prerouting priority 0\n{rule}\n}}");
    let script = format!(
        "nft 'add {table}; delete {table}; {table} {{\n\
         {chain}\n\
         }}'; ip route replace {address} via 203.0.113.{number}"
    );
    let mut command = Command::new("ip");
    command.args(["netns", "exec", router, "sh", "-ec", &script]);
    run_command(command).assert_success();
}

pub(super) fn has_alarm(status: &Value, name: &str) -> bool {
    status["alarms"]
        .as_array()
        .unwrap()
        .iter()
        .any(|alarm| alarm["name"] == name)
}
