//! Validates each `[[upstream]]`.
//!
//! One `h2c` upstream may share the address of an `http` upstream, because some servers take gRPC
//! and REST at one port. A TCP upstream may share any address, so that two routes can probe a
//! server differently.

use super::findings::{Findings, HOUR, MS, UPSTREAMS_MAX, key, unique};
use super::syntax::host_and_port;
use crate::spec::upstream::{address_holders, unix_socket};
use crate::spec::values::host_name::is_host_name;
use crate::spec::{
    AnnounceMode, ClusterSpec, HumanDuration, PROBES_PER_SECOND_MAX, UpstreamProtocol, UpstreamSpec,
};
use std::net::IpAddr;

/// Maximum number of dynamic upstreams. Each can stand for 64 others.
const DYNAMIC_MAX: usize = 100;
/// Maximum number of media nodes of one room server.
const MEDIA_NODES_MAX: usize = 64;
/// Maximum length of the path of a socket (`unix(7)`).
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Checks the number of upstreams, that their names and addresses are unique, and then each
/// upstream.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    findings.count("upstream", spec.upstreams.len(), 0..=UPSTREAMS_MAX);
    let dynamic = spec
        .upstreams
        .iter()
        .filter(|upstream| upstream.dynamic)
        .count();
    if dynamic > DYNAMIC_MAX {
        let problem = format!("{dynamic} are dynamic, and at most {DYNAMIC_MAX} are allowed");
        findings.add(
            "upstream",
            problem,
            "write an [[upstream]] for each address of the others",
        );
    }

    let upstreams = || spec.upstreams.iter().enumerate();
    unique(
        upstreams().map(|(index, upstream)| {
            (
                &upstream.name,
                key("upstream", index, &upstream.name, "name"),
            )
        }),
        "give each upstream its own name",
        findings,
    );

    // Only host names and Unix sockets are compared here. The parent module's
    // `addresses_used_twice` compares numeric addresses, also with those of the nodes, floating IPs
    // and Redis servers.
    let with_host_name = address_holders(&spec.upstreams)
        .filter(|(_, upstream)| upstream.address.parse::<std::net::SocketAddr>().is_err());
    unique(
        with_host_name.map(|(index, upstream)| {
            (
                &upstream.address,
                key("upstream", index, &upstream.name, "address"),
            )
        }),
        "give each upstream its own address",
        findings,
    );
    for (index, upstream) in upstreams() {
        check_upstream(spec, index, upstream, findings);
        check_media_nodes(spec, index, upstream, findings);
    }
}

fn check_media_nodes(
    spec: &ClusterSpec,
    index: usize,
    upstream: &UpstreamSpec,
    findings: &mut Findings,
) {
    if upstream.media_nodes.is_empty() {
        return;
    }

    let key = || key("upstream", index, &upstream.name, "media_nodes");
    findings.count(&key(), upstream.media_nodes.len(), 1..=MEDIA_NODES_MAX);
    if upstream.is_tcp() {
        findings.add(key(), "a TCP upstream has no rooms", "remove the key");
    }

    for name in upstream.media_nodes.iter().take(MEDIA_NODES_MAX) {
        let is_usable = |node: &UpstreamSpec| node.is_tcp() && !node.dynamic;
        if !spec.upstream(name).is_some_and(is_usable) {
            findings.add(
                key(),
                format!("there is no TCP upstream `{name}`"),
                "add an [[upstream]] with `protocol = \"tcp\"` and without `dynamic`",
            );
        }
    }
}

/// Reports the errors of one `[[upstream]]`: its site, address, limits, probe and TLS settings.
fn check_upstream(
    spec: &ClusterSpec,
    index: usize,
    upstream: &UpstreamSpec,
    findings: &mut Findings,
) {
    let key = |field| key("upstream", index, &upstream.name, field);
    match spec.site(&upstream.site) {
        None => findings.add(
            key("site"),
            format!("there is no site `{}`", upstream.site),
            "write the name of a [[site]], or add it",
        ),
        Some(site) if site.witness && spec.media.enabled && !upstream.is_tcp() => findings.add(
            key("site"),
            format!("`{}` is a witness site: it gets no media", site.name),
            "run the instance at a serving site, or write `enabled = false` under [media]",
        ),
        Some(site) if site.witness && upstream.dynamic => findings.add(
            key("dynamic"),
            format!("`{}` is a witness site: it resolves no names", site.name),
            "write an [[upstream]] for each address",
        ),
        Some(_) => {}
    }

    if let Some(max) = upstream.connections_max {
        findings.number(key("connections_max"), max.into(), 1..=1_000_000);
    }
    if let Some(timeout) = upstream.keep_alive_timeout {
        findings.duration(key("keep_alive_timeout"), timeout, MS..=HOUR);
    }

    if let Some(path) = unix_socket(&upstream.address) {
        check_socket(
            spec,
            upstream,
            path.as_os_str().len(),
            &key("address"),
            findings,
        );
    } else if let Err(problem) = host_and_port(&upstream.address) {
        findings.add(
            key("address"),
            format!("`{}`: {problem}", upstream.address),
            "write HOST:PORT, as in `10.1.0.11:3443`, `[2001:db8::1]:3443` or \
             `meet-1.example.org:3443`",
        );
    }

    if upstream.dynamic {
        check_dynamic(spec, upstream, key("dynamic"), findings);
    }
    // The upstream's own probe settings must suit the kind of probe that results from merging them
    // with `[health]`.
    super::probes::check(
        &key("health"),
        spec.health.probe_with(&upstream.probe_overrides()).kind,
        &upstream.health,
        findings,
    );

    // Both keys apply only to HTTP upstreams.
    if upstream.is_tcp()
        && (upstream.media_ports.is_some() || upstream.keep_alive_timeout.is_some())
    {
        let remedy = "remove `media_ports` and `keep_alive_timeout`";
        findings.add(
            key("protocol"),
            "a `tcp` upstream has no media and no idle connections",
            remedy,
        );
    }

    findings.number(key("weight"), upstream.weight.into(), 1..=1_000);
    if !upstream.tls.is_default() && !upstream.uses_tls() {
        findings.add(
            key("tls"),
            "it configures certificate verification, but the upstream does not use TLS",
            "write `protocol = \"https\"`, or remove `tls`",
        );
    }

    if let Some(path) = upstream
        .tls
        .ca_file
        .as_ref()
        .filter(|path| !path.is_absolute())
    {
        findings.add(
            key("tls.ca_file"),
            format!(
                "`{}` is relative to each node process's working directory",
                path.display()
            ),
            "write an absolute path",
        );
    }

    if let Some(name) = upstream
        .tls
        .name
        .as_ref()
        .filter(|name| !is_host_name(name) && name.parse::<IpAddr>().is_err())
    {
        findings.add(
            key("tls.name"),
            format!("`{}` is not the name of a host", name.escape_debug()),
            "write the name in the upstream's certificate",
        );
    }
}

fn check_socket(
    spec: &ClusterSpec,
    upstream: &UpstreamSpec,
    length: usize,
    key: &str,
    findings: &mut Findings,
) {
    if length > SOCKET_PATH_BYTES_MAX
        || !upstream.address.bytes().all(|byte| byte.is_ascii_graphic())
    {
        let remedy =
            format!("write at most {SOCKET_PATH_BYTES_MAX} ASCII characters without spaces");
        findings.add(key, "this path cannot name a socket", remedy);
    }

    if upstream.dynamic || spec.health.probe_with(&upstream.health).port.is_some() {
        findings.add(
            key,
            "a socket has no host name and no port",
            "remove `dynamic` and `health.port`",
        );
    }

    if upstream.protocol == UpstreamProtocol::Https && upstream.tls.name.is_none() {
        findings.add(
            key,
            "a socket has no name for its certificate",
            "write `tls.name`",
        );
    }
}

fn check_dynamic(
    spec: &ClusterSpec,
    upstream: &UpstreamSpec,
    key: String,
    findings: &mut Findings,
) {
    let floats = spec
        .site(&upstream.site)
        .is_some_and(|site| site.announce == AnnounceMode::Floating);
    if upstream.address.parse::<std::net::SocketAddr>().is_ok() {
        let problem = format!("`{}` has no name to resolve", upstream.address);
        findings.add(
            key,
            problem,
            "write a host name in `address`, or remove `dynamic`",
        );
    } else if (floats && !upstream.is_tcp()) || upstream.media_ports.is_some() {
        findings.add(
            key,
            "media ports belong to one fixed instance",
            "write an [[upstream]] for each instance",
        );
    }
}

/// Warns of a probe interval that cannot be met, addresses that differ only in case, and missing or
/// unverified TLS.
pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    let interval = HumanDuration(spec.health.interval_for(spec.upstreams.len()));
    if interval != spec.health.interval {
        findings.add(
            "health.interval",
            format!(
                "a node sends at most {PROBES_PER_SECOND_MAX} probes a second, so each upstream \
                 gets one every {interval}"
            ),
            "write a longer interval",
        );
    }

    // `check` rejects equal spellings. This comparison also ignores case.
    let addresses = address_holders(&spec.upstreams).map(|(index, upstream)| {
        (
            upstream.address.to_ascii_lowercase(),
            key("upstream", index, &upstream.name, "address"),
        )
    });
    unique(
        addresses,
        "host names ignore case, so give each upstream its own address",
        findings,
    );

    for (index, upstream) in spec.upstreams.iter().enumerate() {
        if upstream.protocol == UpstreamProtocol::Https && !upstream.tls.verify {
            findings.add(
                key("upstream", index, &upstream.name, "tls.verify"),
                "an attacker on the network path can impersonate this upstream",
                "write `ca_file` with the certificate that signed the upstream's, and remove \
                 `verify = false`",
            );
        }

        // A TCP upstream is exempt, because its route may pass the client's TLS through.
        let port_of_tls = upstream.address.ends_with(":443")
            && upstream.protocol != UpstreamProtocol::Https
            && !upstream.is_tcp();
        if port_of_tls {
            findings.add(
                key("upstream", index, &upstream.name, "protocol"),
                "443 is the HTTPS port, but connections to this upstream are in cleartext",
                "write `protocol = \"https\"`",
            );
        }
    }
}
