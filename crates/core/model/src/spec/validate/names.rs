//! Validates failover by DNS: `records` of a floating IP, and `public_addresses` of a node.

use super::findings::{Findings, key, unique, unusable};
use super::floating_ips::is_incomplete_spare;
use super::is_host_name;
use crate::spec::{AnnounceMode, ClusterSpec, FloatingIpSpec, NodeSpec};
use std::net::IpAddr;

/// Maximum number of `records`. One call must change all of them within a provider's rate limit.
const RECORDS_MAX: usize = 8;

pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    for (index, node) in spec.nodes.iter().enumerate() {
        if let Some((problem, remedy)) = node_problem(spec, node) {
            findings.add(addresses_key(index, node), problem, remedy);
        }
    }

    let addresses = spec.nodes.iter().enumerate().flat_map(|(index, node)| {
        let own = node.public_addresses.iter();
        own.map(move |address| (address, addresses_key(index, node)))
    });
    unique(
        addresses,
        "give each node its own: a record cannot tell two nodes at one address apart",
        findings,
    );

    let ips = || spec.floating_ips.with_spares().iter().enumerate();
    let records = ips().flat_map(|(index, ip)| {
        let place = key("floating_ip", index, &ip.name, "records");
        let names = ip.record_names().filter(|name| is_record_name(name));
        names.map(move |name| (name, place.clone()))
    });
    unique(records, "write each host name once", findings);

    for (index, ip) in ips().filter(|(_, ip)| ip.is_name() && !is_incomplete_spare(ip)) {
        check_name(index, ip, findings);
    }
    check_media(spec, findings);
}

/// Whether this is the full name of a DNS record. A wildcard is none: it would answer for the other
/// names, and so hide that they lack their own records.
pub fn is_record_name(name: &str) -> bool {
    is_host_name(name) && name.contains('.') && name.parse::<IpAddr>().is_err()
}

fn addresses_key(index: usize, node: &NodeSpec) -> String {
    key("node", index, &node.name, "public_addresses")
}

/// Returns the numbers of a node's public IPv4 and IPv6 addresses.
fn versions(node: &NodeSpec) -> [usize; 2] {
    let count = |is: fn(&IpAddr) -> bool| node.public_addresses.iter().filter(|it| is(it)).count();
    [count(IpAddr::is_ipv4), count(IpAddr::is_ipv6)]
}

/// Returns the first error in a node's `public_addresses`, with its remedy.
fn node_problem(spec: &ClusterSpec, node: &NodeSpec) -> Option<(String, &'static str)> {
    const WRITE_THEM: &str = "write the addresses at which clients reach this host";

    for address in &node.public_addresses {
        if let Some(why) = unusable(*address) {
            return Some((format!("{address} {why}"), WRITE_THEM));
        }
        let mut ips = spec.floating_ips.with_spares().iter();
        if let Some(ip) = ips.find(|ip| ip.address == Some(*address) && !ip.is_fixed()) {
            return Some((
                format!("{address} is the floating IP `{}`", ip.name),
                WRITE_THEM,
            ));
        }
    }

    if versions(node).iter().any(|count| *count > 1) {
        return Some((
            "two addresses have the same IP version, and clients wait long at a silent one"
                .to_owned(),
            "write at most one IPv4 address and one IPv6 address",
        ));
    }

    let names = spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| ip.is_name());
    for ip in names.filter(|ip| spec.is_candidate(ip, node.id)) {
        if node.public_addresses.is_empty() {
            let problem = format!("missing, and `{}` may point to this node", ip.name);
            return Some((problem, WRITE_THEM));
        }

        // A record of the missing version would keep pointing to a lost host.
        let mut others = spec.candidates(ip);
        let first = others.find(|other| !other.public_addresses.is_empty())?;
        if versions(first) != versions(node) {
            let problem = format!("their IP versions differ from those of {}", first.name);
            return Some((problem, "give all possible owners the same IP versions"));
        }
    }
    None
}

fn check_name(index: usize, ip: &FloatingIpSpec, findings: &mut Findings) {
    let key = |field| key("floating_ip", index, &ip.name, field);

    if let Some(name) = ip.record_names().find(|name| !is_record_name(name)) {
        findings.add(
            key("records"),
            format!(
                "`{}` is not a full host name",
                twinsite_diagnostics::one_line(&name)
            ),
            "write a name like \"meet.example.org\", an international one as `xn--...`, and make a \
             wildcard a CNAME of such a name",
        );
    }
    if ip.records.len() > RECORDS_MAX {
        findings.add(
            key("records"),
            format!("there are more than {RECORDS_MAX}"),
            "make the other names CNAME records that point to one of them",
        );
    }

    if ip.provider.dns_service().is_none() {
        findings.add(
            key("provider"),
            format!("`{}` changes no DNS records", ip.provider.as_str()),
            "write `cloudflare`, `hetzner-cloud`, `ovh`, `rfc2136` or `exec`",
        );
    }

    let keys_of_address = [
        ("address", ip.address.is_some()),
        ("block", ip.block.is_some()),
        ("interface", ip.interface.is_some()),
        ("gateway", ip.gateway.is_some()),
        ("prefix", ip.prefix.is_some()),
    ];
    for (field, _) in keys_of_address.into_iter().filter(|(_, is_set)| *is_set) {
        findings.add(
            key(field),
            "with `records`, each node serves at its own `public_addresses`",
            "remove it, or remove `records`",
        );
    }
}

/// Rejects media at a floating IP if the cluster has only names.
fn check_media(spec: &ClusterSpec, findings: &mut Findings) {
    const PROBLEM: &str = "no address floats, because the floating IP has `records`";

    let mut ips = spec.floating_ips.with_spares().iter();
    if spec.floating_ips.is_empty() || !ips.all(FloatingIpSpec::is_name) {
        return;
    }

    if spec.media.forward {
        findings.add("media.forward", PROBLEM, "remove it");
    }
    for (index, site) in spec.sites.iter().enumerate() {
        if site.announce == AnnounceMode::Floating {
            findings.add(
                key("site", index, &site.name, "announce"),
                PROBLEM,
                "remove it, so that the site announces its own address",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{from_toml, to_toml};

    const CLUSTER: &str = r#"
        version = 1
        cluster = "meet"
        media.enabled = false
        site = [{ name = "a" }, { name = "b" }]

        [[node]]
        id = 1
        name = "a-1"
        site = "a"
        peer = "10.1.0.1:7100"
        api = "10.1.0.1:7101"
        public_addresses = ["2001:db8:1::1", "192.0.2.1"]

        [[node]]
        id = 2
        name = "b-1"
        site = "b"
        peer = "10.2.0.1:7100"
        api = "10.2.0.1:7101"
        public_addresses = ["198.51.100.1", "2001:db8:2::1"]

        [[floating_ip]]
        name = "public"
        provider = "rfc2136"
        records = ["Meet.example.org.", "example.org"]
        ports = [80]
    "#;

    #[test]
    fn a_name_with_a_spare_is_read_and_written() {
        let spare = "name = 'spare'\nspare_of = 'public'\nrecords = ['spare.example.org']";
        let spec = from_toml(&format!("{CLUSTER}[[floating_ip]]\n{spare}")).unwrap();
        let ip = &spec.floating_ips[0];

        assert!(ip.record_names().eq(["meet.example.org", "example.org"]));
        assert_eq!(ip.main_address_at(&spec.nodes[0]), "192.0.2.1".parse().ok());
        assert_eq!(from_toml(&to_toml(&spec).unwrap()).unwrap(), spec);
    }

    #[test]
    fn each_wrong_setting_of_a_name_is_named() {
        let records = r#"records = ["Meet.example.org.", "example.org"]"#;
        let second = |rest: &str| format!("ports = [80]\n[[floating_ip]]\nname = 'x'\n{rest}");
        let same_port = second("provider = 'ovh'\nports = [80]\nrecords = ['x.example.org']");
        let joined = second("joins = 'public'\nprovider = 'fixed'\nnode = 'b-1'\naddress = '::2'");
        let spare_address = second("spare_of = 'public'\naddress = '203.0.113.1'");

        for (from, to, problem) in [
            (records, "", "address: missing"),
            (records, "address = '203.0.113.1'", "moves no address"),
            (records, "records = ['*.a.org']", "not a full host name"),
            (records, "records = ['meet']", "not a full host name"),
            (records, "records = ['192.0.2.1']", "not a full host name"),
            (records, "records = ['a.org', 'A.org.']", "already used"),
            ("rfc2136", "netlink", "changes no DNS records"),
            (
                "ports = [80]",
                "ports = [80]\ninterface = 'lo'",
                "interface",
            ),
            ("ports = [80]", &same_port, "`192.0.2.1:80` is already used"),
            ("ports = [80]", &joined, "no second entrance"),
            ("ports = [80]", &spare_address, "give both `records`"),
            (
                r#""198.51.100.1", "2001:db8:2::1""#,
                "",
                "may point to this node",
            ),
            (r#", "2001:db8:2::1""#, "", "IP versions differ"),
            ("2001:db8:2::1", "198.51.100.2", "the same IP version"),
            ("198.51.100.1", "192.0.2.1", "give each node its own"),
            (
                "media.enabled = false",
                "media.forward = true",
                "no address floats",
            ),
        ] {
            let error = from_toml(&CLUSTER.replace(from, to))
                .unwrap_err()
                .to_string();
            assert!(error.contains(problem), "{to}\n{error}");
        }
    }
}
