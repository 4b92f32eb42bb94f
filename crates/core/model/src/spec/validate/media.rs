//! Ports for media.
//!
//! Behind a floating IP, only the port tells the instances apart.
//!
//! An instance needs at least `MEDIA_PORTS_MIN` ports, because each participant takes two.

use super::findings::{Findings, key};
use crate::spec::media::{MEDIA_PORTS_MIN, MediaPlan};
use crate::spec::values::port_range::PortRange;
use crate::spec::{AnnounceMode, ClusterSpec, ProviderKind};
use std::net::SocketAddr;

/// Lower ports are reserved for system services.
const PORT_MIN: u16 = 1_024;

/// Checks that each instance can get media ports of its own, and that no floating IP serves one of
/// those ports.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    check_range("media.ports", spec.media.ports, findings);
    if let Some(each) = spec.media.ports_each {
        findings.number(
            "media.ports_each",
            each.into(),
            MEDIA_PORTS_MIN.into()..=u16::MAX.into(),
        );
    }

    check_given(spec, findings);
    let announces_floating_ip = spec
        .sites
        .iter()
        .any(|site| !site.witness && site.announce == AnnounceMode::Floating);

    // Too few ports are an error only if instances share a floating IP, or the operator has
    // configured `[media]`. Otherwise any two instances may use the same ports.
    if (announces_floating_ip || !spec.media.is_default())
        && let Err(error) = MediaPlan::of(spec)
    {
        // A smaller `ports_each` is suggested only if the value is above the minimum.
        let remedy = if spec
            .media
            .ports_each
            .is_some_and(|each| u32::from(each) > MEDIA_PORTS_MIN)
        {
            "enlarge `media.ports`, make `media.ports_each` smaller, or write `media_ports` for \
             each upstream"
        } else {
            "enlarge `media.ports`, or write `media_ports` for each upstream"
        };
        findings.add("media.ports", error.to_string(), remedy);
    }

    // A failure of the plan that matters was reported above. The empty plan then collides with no
    // port.
    let plan = MediaPlan::of(spec).unwrap_or_default();
    for (index, ip) in spec.floating_ips.with_spares().iter().enumerate() {
        let taken = |port: &&u16| plan.iter().any(|(_, ports)| ports.all().contains(**port));

        // The ports collide only if media arrives at the floating IP.
        if (announces_floating_ip || spec.media.forward)
            && let Some(port) = ip.ports.iter().find(taken)
        {
            findings.add(
                key("floating_ip", index, &ip.name, "ports"),
                format!("{port} is among the ports for media"),
                "choose another port, or change `media.ports`",
            );
        }
    }

    if spec.media.forward {
        check_forwarding(spec, findings);
    }
}

fn check_range(key: impl Into<String>, range: PortRange, findings: &mut Findings) {
    if range.first() < PORT_MIN || range.count() < MEDIA_PORTS_MIN {
        findings.add(
            key,
            format!("{range} is out of bounds"),
            format!(
                "use at least {MEDIA_PORTS_MIN} ports, from {PORT_MIN} upwards, as in `40000-40999`"
            ),
        );
    }
}

/// Checks explicit ranges for overlaps. After sorting by start, it suffices to compare each range
/// with the earlier one that ends last.
fn check_given(spec: &ClusterSpec, findings: &mut Findings) {
    let place = |index: usize| {
        key(
            "upstream",
            index,
            &spec.upstreams[index].name,
            "media_ports",
        )
    };
    let given = spec.upstreams.iter().enumerate();
    let mut given: Vec<_> = given
        .filter_map(|(index, upstream)| Some((upstream.media_ports?, index)))
        .collect();
    given.sort_unstable();

    let mut furthest: Option<(PortRange, usize)> = None;
    for (range, index) in given {
        check_range(place(index), range, findings);
        if let Some((before, other)) = furthest
            && before.overlaps(range)
        {
            let problem = format!("{range} overlaps {before} of {}", place(other));
            findings.add(place(index), problem, "give each upstream ports of its own");
        }
        if furthest.is_none_or(|(before, _)| before.last() < range.last()) {
            furthest = Some((range, index));
        }
    }
}

/// Checks that the kernel can forward media from each floating IP to each instance. That needs
/// floating IPs on a real network, and numeric addresses of one IP version. The caller has checked
/// that `media.forward` is set.
fn check_forwarding(spec: &ClusterSpec, findings: &mut Findings) {
    if let Some(ip) = spec
        .floating_ips
        .with_spares()
        .iter()
        .find(|ip| ip.provider == ProviderKind::Loopback)
    {
        findings.add(
            "media.forward",
            format!(
                "`{}` has the provider `loopback`, so it receives no packets from a network",
                ip.name
            ),
            "remove it, or let another provider move the address",
        );
    }

    for (index, upstream) in spec
        .upstreams
        .iter()
        .enumerate()
        .filter(|(_, upstream)| !upstream.is_tcp())
    {
        let place = || key("upstream", index, &upstream.name, "address");
        let Ok(address) = upstream.address.parse::<SocketAddr>() else {
            findings.add(
                place(),
                "`media.forward` sends media to this upstream, which needs an IP address, not a \
                 host name",
                "write an IP address, or remove `media.forward`",
            );
            continue;
        };

        let other = spec
            .floating_ips
            .with_spares()
            .iter()
            .find(|ip| !ip.is_name() && ip.has_ipv4_address() != address.is_ipv4());
        if let Some(ip) = other {
            findings.add(
                place(),
                format!(
                    "media for `{}` cannot be forwarded to it: one is IPv4 and one is IPv6",
                    ip.name
                ),
                "write an address of the same family, or remove `media.forward`",
            );
        }
    }
}

pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    for (index, site) in spec
        .sites
        .iter()
        .enumerate()
        .filter(|(_, site)| !site.witness)
    {
        let on_network = spec
            .floating_ips
            .with_spares()
            .iter()
            .any(|ip| ip.provider != ProviderKind::Loopback);
        if site.announce == AnnounceMode::Floating && on_network && !spec.media.forward {
            findings.add(
                key("site", index, &site.name, "announce"),
                "media reaches only instances on the host that holds the floating IP",
                "write `forward = true` under [media], unless another device forwards it",
            );
        }

        if site.announced_name.is_some() {
            findings.add(
                key("site", index, &site.name, "announced_name"),
                "Firefox ignores candidates with a host name: its users get no media",
                "remove it, so that `announced_ip` is announced",
            );
        }
    }
}
