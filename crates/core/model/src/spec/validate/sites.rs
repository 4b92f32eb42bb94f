//! Validates each `[[site]]`.

use super::findings::{Finding, Findings, SITES, key, unique, unusable};
use super::is_host_name;
use crate::spec::{AnnounceMode, ClusterSpec};
use std::net::IpAddr;

/// Checks the number and names of the sites, that one serves traffic, and the address that each
/// announces. A plain web service has `media.enabled = false`, and may neither announce nor forward
/// media.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    findings.count("site", spec.sites.len(), SITES);
    let sites = || spec.sites.iter().enumerate();
    unique(
        sites().map(|(index, site)| (&site.name, key("site", index, &site.name, "name"))),
        "give each site its own name",
        findings,
    );

    unique(
        sites().filter_map(|(index, site)| {
            Some((
                site.announced_ip?,
                key("site", index, &site.name, "announced_ip"),
            ))
        }),
        "give each site its own public address",
        findings,
    );

    if spec.media.forward && !spec.media.enabled {
        findings.add(
            "media.forward",
            "`media.enabled` is false",
            "remove one of the two keys",
        );
    }

    if !spec.sites.is_empty() && spec.sites.iter().all(|site| site.witness) {
        findings.add(
            "site",
            "every site is a witness",
            "remove `witness` from the sites that serve traffic",
        );
    }

    for (index, site) in sites() {
        let announced_key = key("site", index, &site.name, "announced_ip");
        let has_upstreams = spec
            .http_upstreams()
            .any(|upstream| upstream.site == site.name);

        match site.announced_ip {
            Some(_) if site.witness => {
                findings.add(
                    announced_key,
                    "a witness site serves no traffic",
                    "remove it, or remove `witness`",
                );
            }
            Some(_) if !spec.media.enabled => {
                findings.add(
                    announced_key,
                    "`media.enabled` is false",
                    "remove one of the two keys",
                );
            }
            None if has_upstreams && !site.witness && spec.media.enabled => findings.add(
                announced_key,
                "it is missing, and the site has upstreams",
                "write the public address that they announce for media",
            ),
            Some(address) => {
                // The address must always lead to this site, and a floating IP may move to another.
                if let Some(why) = unusable(address) {
                    findings.add(
                        announced_key,
                        format!("{address} {why}"),
                        "write the site's own address",
                    );
                } else if let Some(ip) = spec
                    .floating_ips
                    .with_spares()
                    .iter()
                    .find(|ip| ip.address == Some(address))
                {
                    let problem = format!("{address} is the floating IP `{}`", ip.name);
                    let remedy = "write the site's own address; `announce = \"floating\"` \
                                  announces the floating one";
                    findings.add(announced_key, problem, remedy);
                }
            }
            None => {}
        }

        if let Some(name) = &site.announced_name {
            let place = key("site", index, &site.name, "announced_name");
            if site.announced_ip.is_none() {
                findings.add(
                    place,
                    "its address is missing",
                    "write it as `announced_ip`",
                );
            } else if !is_host_name(name) || name.parse::<IpAddr>().is_ok() {
                let problem = format!("`{}` is not the name of a host", name.escape_debug());
                findings.add(
                    place,
                    problem,
                    "write a name, as in `media.example.org`, or remove it",
                );
            }
        }

        if site.announce == AnnounceMode::Floating && !spec.media.enabled {
            let place = key("site", index, &site.name, "announce");
            findings.add(
                place,
                "`media.enabled` is false",
                "remove one of the two keys",
            );
        }

        let may_own = spec
            .first_entrances()
            .any(|ip| spec.owner_sites(ip).contains(&&site.name));
        if site.announce == AnnounceMode::Floating && !site.witness && !may_own {
            findings.add(
                key("site", index, &site.name, "announce"),
                "the site may not own any floating IP, so it has none to announce",
                "write `announce = \"site\"`, or add the site to a [[floating_ip]]",
            );
        }
    }
}

fn is_private(address: IpAddr) -> bool {
    match address {
        // 100.64.0.0/10 is the space of carrier-grade NAT (RFC 6598).
        IpAddr::V4(v4) => v4.is_private() || matches!(v4.octets(), [100, 64..128, ..]),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

/// Returns the announced addresses that no client can reach. They are among the warnings, because
/// running clusters may have them. A cluster on one machine may announce a loopback address.
pub fn unreachable_announcements(spec: &ClusterSpec) -> Vec<Finding> {
    let is_on_one_machine = spec.nodes.iter().all(|node| node.peer.ip().is_loopback());
    let mut findings = Findings::default();
    for (index, site) in spec.sites.iter().enumerate() {
        let (address, kind) = match site.announced_ip {
            Some(address) if address.is_loopback() && !is_on_one_machine => (address, "loopback"),
            Some(address @ IpAddr::V4(v4)) if v4.is_link_local() => (address, "link-local"),
            Some(address @ IpAddr::V6(v6)) if v6.is_unicast_link_local() => (address, "link-local"),
            _ => continue,
        };
        findings.add(
            key("site", index, &site.name, "announced_ip"),
            format!("{address} is a {kind} address, so no client gets audio or video"),
            "write the site's public address",
        );
    }
    findings.0
}

/// Warns of a single serving site, of sites without upstreams, and of media addresses that clients
/// cannot reach.
pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    let serving = || {
        spec.sites
            .iter()
            .enumerate()
            .filter(|(_, site)| !site.witness)
    };
    if serving().count() == 1 {
        findings.add(
            "site",
            "only one site serves traffic: no other site can take over",
            "add a second site with proxies and upstreams",
        );
    }

    findings.0.extend(unreachable_announcements(spec));
    for (index, site) in serving() {
        if let Some(address) = site.announced_ip.filter(|address| is_private(*address)) {
            findings.add(
                key("site", index, &site.name, "announced_ip"),
                format!(
                    "{address} is private, so only clients within your network get audio and video"
                ),
                "write the site's public address, also behind NAT",
            );
        }

        // The proxies of a site without upstreams must forward requests to another site.
        if !spec
            .upstreams
            .iter()
            .any(|upstream| upstream.site == site.name)
        {
            findings.add(
                key("site", index, &site.name, "name"),
                "the site has no upstreams: it can only relay to other sites",
                "add an [[upstream]] with this site, or mark the site as a witness",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{unreachable_announcements, warnings};
    use crate::samples;
    use crate::spec::from_toml;

    #[test]
    fn an_announced_address_that_clients_cannot_reach_is_reported() {
        for (address, is_warned, is_unreachable) in [
            ("192.0.2.10", false, false),
            ("10.0.0.5", true, false),
            ("100.64.0.5", true, false),
            ("fd00::5", true, false),
            ("127.0.0.1", true, true),
            ("169.254.1.1", true, true),
            ("fe80::1", true, true),
        ] {
            let spec = toml::from_str(&samples::SPEC.replacen("192.0.2.10", address, 1)).unwrap();
            assert_eq!(
                warnings(&spec)
                    .iter()
                    .any(|it| it.key.ends_with("announced_ip")),
                is_warned,
                "{address}"
            );
            assert_eq!(
                unreachable_announcements(&spec).len(),
                usize::from(is_unreachable),
                "{address}"
            );
        }

        let named = from_toml(&samples::SPEC.replacen("192.0.2.10", "meet.example.org", 1));
        assert!(named.unwrap_err().to_string().contains("announced_name"));
    }
}
