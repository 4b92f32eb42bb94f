//! Cuts a host off, or breaks one part of its network. Except for a route, the faults are outside
//! the host, at its bridge ports. The host therefore sees no error from its own kernel, and a flush
//! of its rules is no repair.

use super::LabNetwork;
use super::commands::{batch, feed, require_nft};
use super::error::LabError;
use super::topology::{GATEWAY_HARDWARE, Segment, default_route};
use crate::layout::PEER_PORT;
use parking_lot::MutexGuard;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_drill::scenario::network_fault::NetworkFault;

/// The largest IP packet that passes a black hole, in bytes.
const BLACK_HOLE_MTU: u16 = 1_400;

#[derive(Debug, Clone, Default)]
pub(super) struct HostFaults {
    is_cut: bool,
    partial: BTreeSet<NetworkFault>,
}

impl HostFaults {
    /// Returns the host's ports that are up. Only those have a state in their bridge.
    fn live_ports(&self, place: usize) -> impl Iterator<Item = String> {
        let is_up = |segment: &Segment| {
            *segment == Segment::Private || !self.partial.contains(&NetworkFault::NoCarrier)
        };
        Segment::ALL
            .into_iter()
            .filter(is_up)
            .map(move |segment| segment.port(place))
    }
}

impl LabNetwork {
    /// Drops all traffic to and from a host. The host does not notice, because its interfaces stay
    /// up.
    pub fn cut_host(&self, host: &str) -> Result<(), LabError> {
        let place = self.place(host)?;
        let mut all = self.faults();
        let faults = all.entry(place).or_default();
        self.set_ports(faults.live_ports(place), "disabled")?;
        faults.is_cut = true;
        Ok(())
    }

    pub fn add_fault(&self, host: &str, fault: NetworkFault) -> Result<(), LabError> {
        let place = self.place(host)?;
        let mut all = self.faults();
        let faults = all.entry(place).or_default();
        if !faults.partial.contains(&fault) {
            self.set_fault(place, fault, true)?;
            faults.partial.insert(fault);
        }
        Ok(())
    }

    /// Reconnects a host that was cut off, and removes its partial faults.
    pub fn heal_host(&self, host: &str) -> Result<(), LabError> {
        let place = self.place(host)?;
        let mut all = self.faults();
        let faults = all.entry(place).or_default();
        if faults.is_cut {
            self.set_ports(faults.live_ports(place), "forwarding")?;
            faults.is_cut = false;
        }
        for fault in faults.partial.clone() {
            self.set_fault(place, fault, false)?;
            faults.partial.remove(&fault);
        }
        Ok(())
    }

    /// Reconnects all hosts, and removes their partial faults.
    pub fn heal_hosts(&self) -> Result<(), LabError> {
        let mut hosts = self.hosts.iter().filter(|host| host.site.is_some());
        hosts.try_for_each(|host| self.heal_host(&host.name))
    }

    pub fn is_cut(&self, host: &str) -> bool {
        self.faults_of(host).is_cut
    }

    pub fn partial_faults(&self, host: &str) -> BTreeSet<NetworkFault> {
        self.faults_of(host).partial
    }

    fn faults_of(&self, host: &str) -> HostFaults {
        self.place(host)
            .ok()
            .and_then(|place| self.faults().get(&place).cloned())
            .unwrap_or_default()
    }

    fn faults(&self) -> MutexGuard<'_, BTreeMap<usize, HostFaults>> {
        self.faults.lock()
    }

    fn place(&self, host: &str) -> Result<usize, LabError> {
        let place = self
            .hosts
            .iter()
            .position(|known| known.name == host && known.site.is_some());
        place.ok_or_else(|| LabError::NoHost(host.to_owned()))
    }

    fn set_ports(&self, ports: impl Iterator<Item = String>, state: &str) -> Result<(), LabError> {
        // Use `bridge`, because `ip link set ... type bridge_slave state` is silently ignored.
        let commands: Vec<_> = ports
            .map(|port| format!("link set dev {port} state {state}"))
            .collect();
        feed(
            "bridge",
            &["-netns", &self.clients(), "-batch", "-"],
            &commands.join("\n"),
        )
    }

    fn set_fault(&self, place: usize, fault: NetworkFault, is_on: bool) -> Result<(), LabError> {
        let public = Segment::Public;
        let private = Segment::Private;
        let large = format!("meta length > {BLACK_HOLE_MTU}");

        let loss = |percent: u8| format!("numgen random mod 100 < {percent}");
        let (segment, dropped) = match fault {
            NetworkFault::NoCarrier => {
                let state = if is_on { "down" } else { "up" };
                return batch(
                    &self.clients(),
                    &[format!("link set {} {state}", public.port(place))],
                );
            }
            NetworkFault::NoDefaultRoute => {
                let host = &self.hosts[place];
                let gateway = host.site.iter().map(|site| self.layout.gateway_of(site).ip);
                let verb = if is_on { "delete" } else { "replace" };
                let commands: Vec<_> = gateway
                    .map(|gateway| default_route(verb, gateway))
                    .collect();
                return batch(&host.namespace, &commands);
            }
            NetworkFault::DeadUplink => (public, vec![String::new()]),
            NetworkFault::GatewayDrops => {
                let to_router = format!("ether daddr {GATEWAY_HARDWARE}");
                // Only neighbour discovery has a hop limit of 255.
                let packets = ["meta protocol ip", "ip6 hoplimit != 255"];
                (
                    public,
                    packets
                        .map(|packets| format!("{to_router} {packets}"))
                        .into(),
                )
            }
            NetworkFault::PublicBlackHole => (public, vec![large]),
            NetworkFault::LightLoss => (public, vec![loss(1)]),
            NetworkFault::HeavyLoss => (public, vec![loss(40)]),
            NetworkFault::PeerBlackHole => (
                private,
                ["sport", "dport"]
                    .map(|end| format!("tcp {end} {PEER_PORT} {large}"))
                    .into(),
            ),
            NetworkFault::NoUpstreams => {
                let ports: BTreeSet<_> = self
                    .layout
                    .instances
                    .iter()
                    .map(|one| one.address.port())
                    .collect();
                (
                    private,
                    ports
                        .iter()
                        .map(|port| format!("tcp dport {port}"))
                        .collect(),
                )
            }
            NetworkFault::SilentResolver => (private, vec!["udp dport 53".to_owned()]),
        };

        let table = format!("bridge host{place}-{fault}");
        let script = if is_on {
            // The prober measures the fence. A lost probe would look like a blocked host that still
            // sends frames.
            let spares_prober = fault != NetworkFault::DeadUplink;
            self.drop_rules(&table, &segment.port(place), &dropped, spares_prober)
        } else {
            format!("delete table {table}")
        };
        require_nft()?;
        feed(
            "ip",
            &["netns", "exec", &self.clients(), "nft", &script],
            "",
        )
    }

    /// Returns the script for a table that drops the matching frames at a bridge port, in both
    /// directions.
    fn drop_rules(
        &self,
        table: &str,
        port: &str,
        dropped: &[String],
        spares_prober: bool,
    ) -> String {
        let prober = self.layout.prober_address();
        let family = if prober.is_ipv4() { "ip" } else { "ip6" };
        let mut script = vec![format!("add table {table}")];
        for (hook, side, end) in [
            ("prerouting", "iifname", "daddr"),
            ("postrouting", "oifname", "saddr"),
        ] {
            script.push(format!(
                "add chain {table} {hook} {{ type filter hook {hook} priority 0; }}"
            ));
            let rule = format!("add rule {table} {hook} {side} {port}");
            script.extend(spares_prober.then(|| format!("{rule} {family} {end} {prober} accept")));
            script.extend(dropped.iter().map(|frames| format!("{rule} {frames} drop")));
        }
        script.join("; ")
    }
}
