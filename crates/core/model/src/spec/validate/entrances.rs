//! Second entrances.
//!
//! *Entrances* are addresses that lead to the same service. A *second* entrance names the *first*
//! in its key `joins`. A client that cannot reach one entrance tries the other.

use super::findings::{Findings, Problem, key};
use super::floating_ips::is_incomplete_spare;
use crate::spec::{ClusterSpec, Failback, FloatingIpSpec};

pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    let ips = spec.floating_ips.with_spares().iter().enumerate();
    for (index, ip) in ips.filter(|(_, ip)| !is_incomplete_spare(ip)) {
        let key = |field| key("floating_ip", index, &ip.name, field);
        let problems = join_problem(spec, index, ip)
            .into_iter()
            .chain(node_problem(spec, ip));
        for (field, problem, remedy) in problems {
            findings.add(key(field), problem, remedy);
        }
    }
}

/// Returns the first error in how the floating IP at `index` joins another, as field, problem and
/// remedy. A second entrance that was written without ports has already inherited those of the
/// first.
///
/// `joins` must name the first entrance directly, because the cluster follows the key only one
/// step. Only routed addresses are supported as second entrances, which excludes the providers
/// `loopback` and `netlink`.
fn join_problem(spec: &ClusterSpec, index: usize, ip: &FloatingIpSpec) -> Option<Problem> {
    // Any address but a fixed one may stand alone.
    let Some(name) = &ip.joins else {
        let problem = "missing, and a `fixed` address alone cannot fail over".to_owned();
        return ip.is_fixed().then_some((
            "joins",
            problem,
            "name the floating IP to which it is a second entrance",
        ));
    };
    // Only earlier entries count, so an address cannot join itself or form a cycle.
    let Some(first) = spec.floating_ips.with_spares()[..index]
        .iter()
        .find(|first| first.name == *name)
    else {
        let problem = format!("there is no floating IP `{name}` above this one");
        return Some((
            "joins",
            problem,
            "write the first entrance first, and name it here",
        ));
    };

    if first.is_spare() {
        Some((
            "joins",
            format!("`{name}` is a spare"),
            "name an address that has clients",
        ))
    } else if first.is_name() || ip.is_name() {
        Some((
            "joins",
            "a floating IP with `records` has no second entrance, and is none".to_owned(),
            "remove it; every candidate serves at its `public_addresses` already",
        ))
    } else if let Some(other) = &first.joins {
        Some((
            "joins",
            format!("`{name}` joins `{other}` itself"),
            "name the first entrance",
        ))
    } else if !ip.reach().is_routed() {
        let problem = format!(
            "an address of `{}` cannot be a second entrance",
            ip.provider.as_str()
        );
        Some((
            "provider",
            problem,
            "write `fixed` for a host's own address, or the provider that routes it",
        ))
    } else if (&ip.ports, &ip.tls_ports) != (&first.ports, &first.tls_ports) {
        let problem = format!(
            "they differ from those of `{name}`, but a client uses one port at both addresses"
        );
        Some(("ports", problem, "remove `ports` and `tls_ports` here"))
    } else {
        None
    }
}

fn node_problem(spec: &ClusterSpec, ip: &FloatingIpSpec) -> Option<Problem> {
    const NAME_IT: &str = "name the node of kind `proxy` whose host has the address";

    match &ip.node {
        None => ip
            .is_fixed()
            .then(|| ("node", "missing for a `fixed` address".to_owned(), NAME_IT)),
        Some(_) if !ip.is_fixed() => Some((
            "node",
            "only a `fixed` address belongs to one node".to_owned(),
            "remove it, and write `sites`",
        )),
        Some(name) if spec.candidates(ip).next().is_none() => Some((
            "node",
            format!("there is no node `{name}` that may own an address"),
            NAME_IT,
        )),
        Some(_) if !ip.sites.is_empty() || ip.failback != Failback::default() => Some((
            "provider",
            "a `fixed` address never moves".to_owned(),
            "remove `sites` and `failback`",
        )),
        Some(_) => None,
    }
}

/// Warns of each second entrance that prefers the site of its first, or that shares its IP version
/// with another entrance of the service.
pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    for (index, ip) in spec.floating_ips.with_spares().iter().enumerate() {
        let key = |field| key("floating_ip", index, &ip.name, field);
        let Some(first) = spec.first_entrance(ip) else {
            continue;
        };

        if let Some(site) = spec.owner_sites(ip).first()
            && spec.owner_sites(first).first() == Some(site)
        {
            findings.add(
                key(if ip.is_fixed() { "node" } else { "sites" }),
                format!(
                    "it prefers `{site}` as `{}` does, so the loss of that site takes both \
                     entrances",
                    first.name
                ),
                "put it at the other site",
            );
        }

        // Clients fall back quickly from one IP version to the other, but not reliably within one
        // version.
        let has_same_version =
            |other: &FloatingIpSpec| other.has_ipv4_address() == ip.has_ipv4_address();
        if !spec.other_entrances(ip).any(has_same_version) {
            continue;
        }

        let problem = if spec.other_entrances(ip).all(has_same_version) {
            "both entrances have one IP version: Firefox and most programs wait at a silent one \
             for minutes"
        } else {
            "two entrances of one IP version stand beside the other version: Chromium may try \
             only silent ones"
        };
        findings.add(
            key("address"),
            problem,
            "use one IPv4 address and one IPv6 address",
        );
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{stored_from_toml, validate};

    const FIXED: &str =
        "joins = 'public'\naddress = '2001:db8::2'\nprovider = 'fixed'\nnode = 'sbg-1'";

    /// Returns the errors and warnings about the added addresses.
    fn findings(second: &str) -> String {
        let example = include_str!("../../../../../../deploy/example/cluster.toml");
        let spec = stored_from_toml(&format!(
            "{example}\n[[floating_ip]]\nname = 'second'\n{second}"
        ))
        .unwrap();
        let all = validate::check(&spec)
            .into_iter()
            .chain(validate::warnings(&spec));
        all.filter(|it| it.key.contains("(second)") || it.key.contains("(third)"))
            .map(|it| it.problem)
            .collect::<Vec<_>>()
            .join("\n")
    }

    #[test]
    fn each_wrong_layout_is_named() {
        assert_eq!(findings(FIXED), "");
        let third = |joins| {
            format!(
                "{FIXED}\n[[floating_ip]]\nname = 'third'\n{}",
                FIXED.replace("::2", "::3").replace("public", joins)
            )
        };

        for (text, problem) in [
            (
                FIXED.replace("joins = 'public'", "ports = [80]"),
                "alone cannot fail over",
            ),
            (
                FIXED.replace("'public'", "'second'"),
                "no floating IP `second` above",
            ),
            (third("second"), "`second` joins `public` itself"),
            (
                FIXED.replace("'fixed'", "'netlink'"),
                "cannot be a second entrance",
            ),
            (
                format!("{FIXED}\nports = [81]"),
                "one port at both addresses",
            ),
            (
                FIXED.replace("node = 'sbg-1'", ""),
                "missing for a `fixed` address",
            ),
            (
                FIXED.replace("sbg-1", "wit-1"),
                "no node `wit-1` that may own",
            ),
            (format!("{FIXED}\nsites = ['sbg']"), "never moves"),
            (FIXED.replace("sbg-1", "gra-2"), "takes both entrances"),
            (FIXED.replace("2001:db8::2", "198.51.100.2"), "Firefox"),
            (third("public"), "Chromium"),
        ] {
            assert!(
                findings(&text).contains(problem),
                "{text}\n{}",
                findings(&text)
            );
        }
    }
}
