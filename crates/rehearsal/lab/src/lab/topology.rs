//! Creates a lab's namespaces, bridges, interfaces and routes.

use super::commands::{batch, feed, run, set};
use super::error::LabError;
use super::links::Links;
use super::names::{CLIENTS, INTERFACE, PRIVATE_INTERFACE, members, namespace};
use crate::layout::{InterfaceAddress, Layout, host_prefix};
use std::net::IpAddr;
use twinsite_drill::scenario::topology::Family;
use twinsite_model::SiteName;

/// The hardware address of the router. It is locally administered.
pub(super) const GATEWAY_HARDWARE: &str = "02:88:00:00:00:01";
/// Makes an interface send single packets, as on a wire. A filter would otherwise see up to 64 KiB
/// as one packet.
const SINGLE_PACKETS: &str = "gso_max_segs 1";

/// One of the two networks that span the sites. Its devices are in the clients' namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Segment {
    Public,
    Private,
}

impl Segment {
    pub(super) const ALL: [Self; 2] = [Self::Public, Self::Private];

    /// Returns the bridge that connects the clients' namespace with all sites.
    pub(super) const fn bridge(self) -> &'static str {
        match self {
            Self::Public => "br0",
            Self::Private => "br1",
        }
    }

    /// Returns the name of a site's bridge, by the site's index.
    pub(super) fn site_bridge(self, site: usize) -> String {
        self.device("site", site)
    }

    /// Returns the name of a host's bridge port. It uses the host's index, because interface names
    /// are short.
    pub(super) fn port(self, host: usize) -> String {
        self.device("port", host)
    }

    fn device(self, kind: &str, number: usize) -> String {
        match self {
            Self::Public => format!("{kind}{number}"),
            Self::Private => format!("peer{kind}{number}"),
        }
    }

    /// Returns the number of sites in this network. The last site's public side is behind the
    /// router.
    fn sites(self, layout: &Layout) -> usize {
        layout
            .sites
            .len()
            .saturating_sub(usize::from(self == Self::Public))
    }
}

/// Creates the whole network, and returns its links between the sites.
pub(super) fn create(layout: &Layout) -> Result<Links, LabError> {
    let clients = namespace(CLIENTS);
    run("ip", &["netns", "add", &clients])?;
    set(&clients, router_settings(layout.family))?;
    let mut commands = vec!["link set lo up".to_owned()];
    commands.extend(
        Segment::ALL
            .into_iter()
            .flat_map(|segment| bridges(segment, layout)),
    );
    commands.extend(router(layout));

    // The bridges come first, so that a port's index differs from that of its host's interface.
    // With equal indices, the kernel delays a change of the carrier by up to a second.
    batch(&clients, &std::mem::take(&mut commands))?;
    for (number, (host, site, address)) in members(layout).enumerate() {
        run("ip", &["netns", "add", &namespace(host)])?;
        batch(&namespace(host), &interfaces(layout, number, site, address))?;
        let place = layout
            .sites
            .iter()
            .position(|known| known == site)
            .unwrap_or_default();
        commands.extend(Segment::ALL.map(|segment| {
            format!(
                "link set {} master {} up",
                segment.port(number),
                segment.site_bridge(place)
            )
        }));
    }

    batch(&clients, &commands)?;
    if layout.family == Family::Ipv6 {
        feed(
            "ip",
            &["-6", "-netns", &clients, "-batch", "-"],
            &ipv6_source_filter(layout).join("\n"),
        )?;
    }

    let tap = |segment: Segment, site| segment.device("wan", site);
    let taps = Segment::ALL.map(|segment| {
        (0..segment.sites(layout))
            .map(|site| tap(segment, site))
            .collect()
    });
    let links = Links::start(&clients, &layout.sites, taps.into())?;
    let attach = Segment::ALL.into_iter().flat_map(|segment| {
        (0..segment.sites(layout))
            .flat_map(move |site| isolated(&tap(segment, site), &segment.site_bridge(site)))
    });
    batch(&clients, &attach.collect::<Vec<_>>())?;
    Ok(links)
}

/// Returns the kernel settings of the clients' namespace. Interfaces that are created later inherit
/// them.
fn router_settings(family: Family) -> &'static [(&'static str, &'static str)] {
    match family {
        Family::Ipv4 => &[
            ("/proc/sys/net/ipv4/ip_forward", "1"),
            // Drop a packet if replies to its source would leave through another interface.
            ("/proc/sys/net/ipv4/conf/all/rp_filter", "1"),
            ("/proc/sys/net/ipv4/conf/default/rp_filter", "1"),
            // Hosts would keep using an ICMP redirect after a provider has changed the route.
            ("/proc/sys/net/ipv4/conf/all/send_redirects", "0"),
            ("/proc/sys/net/ipv4/conf/default/send_redirects", "0"),
            // Use only the router's own address in ARP, never that of a client.
            ("/proc/sys/net/ipv4/conf/all/arp_announce", "2"),
            ("/proc/sys/net/ipv4/conf/all/arp_ignore", "1"),
        ],
        Family::Ipv6 => &[
            ("/proc/sys/net/ipv6/conf/all/forwarding", "1"),
            // The router resolves neighbours from its link-local address, which must be usable
            // immediately.
            ("/proc/sys/net/ipv6/conf/default/accept_dad", "0"),
            // Without this, only an interface's own addresses can be a connection's source.
            ("/proc/sys/net/ipv6/ip_nonlocal_bind", "1"),
        ],
    }
}

/// Returns the commands that create a network's bridges, and connect the sites to the clients'
/// namespace.
fn bridges(segment: Segment, layout: &Layout) -> Vec<String> {
    let mut commands = vec![bridge_called(segment.bridge())];
    for site in 0..layout.sites.len() {
        commands.push(bridge_called(&segment.site_bridge(site)));
    }

    for site in 0..segment.sites(layout) {
        let bridge = segment.site_bridge(site);
        let near = segment.device("in", site);
        let far = segment.device("out", site);
        commands.extend([
            // The bridge is in the clients' namespace and would otherwise answer ARP for their
            // addresses.
            format!("link set {bridge} arp off up"),
            format!("link add {near} type veth peer name {far}"),
            format!("link set {near} {SINGLE_PACKETS}"),
        ]);
        commands.extend(isolated(&near, segment.bridge()));
        commands.extend(isolated(&far, &bridge));
    }

    commands
}

/// Returns the router's addresses, each with its interface.
fn gateways(layout: &Layout) -> impl Iterator<Item = (String, InterfaceAddress)> {
    let remote = layout
        .sites
        .iter()
        .enumerate()
        .filter(|(_, site)| layout.is_remote(site));
    let remote =
        remote.map(|(place, site)| (Segment::Public.site_bridge(place), layout.gateway_of(site)));
    std::iter::once((Segment::Public.bridge().to_owned(), layout.gateway())).chain(remote)
}

/// Returns the commands that give the router, the clients and the operator their addresses.
fn router(layout: &Layout) -> Vec<String> {
    let public = Segment::Public.bridge();
    let private = Segment::Private.bridge();
    let mut commands = Vec::new();
    for (bridge, gateway) in gateways(layout) {
        commands.push(format!(
            "link set {bridge} address {GATEWAY_HARDWARE} {SINGLE_PACKETS} up"
        ));
        commands.push(add_address(gateway, &bridge));
    }

    let outside = layout.outside();
    commands.extend([
        // A bridge without a fixed hardware address changes it with its ports.
        format!("link set {private} address {GATEWAY_HARDWARE} up"),
        add_address(layout.in_private_network(layout.operator()), private),
        // Clients have thousands of addresses, and the kernel answers for them all.
        format!("route add local {} dev lo", layout.client_network()),
        format!(
            "address add {} dev lo{}",
            host_prefix(outside),
            no_duplicate_detection(outside)
        ),
        // A client that chooses no source address is beyond the router too.
        format!(
            "route replace {} dev {public} src {outside}{}",
            layout.public_network(),
            first_metric(outside)
        ),
        // The prober captures its replies on the sites' bridges.
        format!(
            "route add blackhole {}",
            host_prefix(layout.prober_address())
        ),
    ]);
    commands
}

/// Returns the rules that do for IPv6 what `rp_filter` does for IPv4. They must precede the local
/// routes of the clients.
fn ipv6_source_filter(layout: &Layout) -> Vec<String> {
    let mut rules = vec![
        "rule add pref 100 lookup local".to_owned(),
        "rule delete pref 0".to_owned(),
    ];
    for (bridge, gateway) in gateways(layout) {
        rules.extend([
            format!("rule add pref 10 iif {bridge} from {gateway} goto 100"),
            format!("rule add pref 10 iif {bridge} from fe80::/10 goto 100"),
            format!("rule add pref 20 iif {bridge} blackhole"),
        ]);
    }
    rules
}

/// Returns the commands that connect a host to both networks.
fn interfaces(layout: &Layout, number: usize, site: &SiteName, private: IpAddr) -> Vec<String> {
    let gateway = layout.gateway_of(site);
    let public = InterfaceAddress {
        ip: layout.public_address(private),
        ..gateway
    };

    let mut commands = vec!["link set lo up".to_owned()];
    for (segment, interface, address) in [
        (Segment::Public, INTERFACE, public),
        (
            Segment::Private,
            PRIVATE_INTERFACE,
            layout.in_private_network(private),
        ),
    ] {
        let port = segment.port(number);
        let clients = namespace(CLIENTS);
        commands.extend([
            format!("link add {interface} type veth peer name {port} netns {clients}"),
            format!("link set {interface} {SINGLE_PACKETS} up"),
            add_address(address, interface),
        ]);
    }

    commands.push(default_route("add", gateway.ip));
    let known =
        |ip| format!("neigh add {ip} lladdr {GATEWAY_HARDWARE} dev {INTERFACE} nud permanent");
    if !layout.is_remote(site) {
        commands.push(known(layout.prober_address()));
    }

    if layout.family == Family::Ipv6 {
        // A new owner can respond immediately, because it knows its router, as a busy production
        // host would.
        commands.push(known(gateway.ip));
    }

    commands
}

/// Returns the command that adds, replaces or deletes a host's default route.
pub(super) fn default_route(verb: &str, gateway: IpAddr) -> String {
    format!("route {verb} default via {gateway} dev {INTERFACE}")
}

fn add_address(address: InterfaceAddress, interface: &str) -> String {
    format!(
        "address add {address} dev {interface}{}",
        no_duplicate_detection(address.ip)
    )
}

/// Returns the flag that skips duplicate address detection. No other host can have the address.
const fn no_duplicate_detection(address: IpAddr) -> &'static str {
    if address.is_ipv6() { " nodad" } else { "" }
}

/// Returns the option that puts a route before the kernel's own route of the same network.
const fn first_metric(address: IpAddr) -> &'static str {
    if address.is_ipv6() { " metric 1" } else { "" }
}

/// Returns the command that creates a bridge without forwarding delay or multicast snooping.
fn bridge_called(name: &str) -> String {
    format!("link add {name} type bridge forward_delay 0 mcast_snooping 0")
}

/// Returns the commands that attach an isolated port to a bridge. The port is isolated before it
/// comes up, and reaches only ports that are not isolated.
fn isolated(port: &str, bridge: &str) -> [String; 3] {
    [
        format!("link set {port} master {bridge}"),
        format!("link set {port} type bridge_slave isolated on"),
        format!("link set {port} up"),
    ]
}
