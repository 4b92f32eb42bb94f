//! The syntax of hosts, header names and path patterns.

use super::findings::{Findings, ROUTE_HOSTS_MAX, unusable};
use crate::spec::routes::template::is_http_name_byte;
use crate::spec::values::host_name::is_host_name;
use std::net::{IpAddr, Ipv6Addr};

/// Maximum number of match conditions, or of header changes, in a route.
pub(super) const EDITS_MAX: usize = 100;

/// Whether a text can name a method, a header or a protocol.
pub(super) fn is_http_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(is_http_name_byte)
}

pub(super) fn check_hosts(key: &str, hosts: &[String], findings: &mut Findings) {
    for host in hosts.iter().filter(|host| !is_host_pattern(host)) {
        findings.add(
            key,
            format!("`{}` is not a host name", host.escape_debug()),
            "write a name or an address without a port, `*.example.org` for all subdomains, or \
             `*` for any host",
        );
    }

    if hosts.len() > ROUTE_HOSTS_MAX {
        findings.add(
            key,
            format!("more than {ROUTE_HOSTS_MAX} hosts"),
            "split the route",
        );
    }
}

fn is_host_pattern(host: &str) -> bool {
    host == "*"
        || is_host_name(host.strip_prefix("*.").unwrap_or(host))
        || host
            .strip_prefix('[')
            .and_then(|h| h.strip_suffix(']'))
            .is_some_and(|h| h.parse::<Ipv6Addr>().is_ok())
}

/// Checks a path, or a path prefix that ends with `*`.
pub fn path_pattern(path: &str) -> Result<(), &'static str> {
    let fixed = path.strip_suffix('*').unwrap_or(path);
    if !path.starts_with('/') {
        Err("a path begins with `/`")
    } else if path.len() > 1_024 {
        Err("it is longer than 1024 bytes")
    } else if fixed.contains('*') {
        Err("`*` is allowed at the end only")
    } else if fixed.contains(['?', '#']) {
        Err("a path has no query and no fragment")
    } else if !fixed.bytes().all(|b| b.is_ascii_graphic()) {
        Err("spaces and characters beyond ASCII must be percent-encoded")
    } else {
        Ok(())
    }
}

/// Checks `HOST:PORT`.
pub fn host_and_port(address: &str) -> Result<(), &'static str> {
    let (host, port) = address.rsplit_once(':').ok_or("the port is missing")?;
    let digits = !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit());
    if !digits || port.starts_with('0') || port.parse::<u16>().is_err() {
        return Err("the port is not a number from 1 to 65535");
    }
    if let Some(inner) = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
    {
        let v6: Ipv6Addr = inner
            .parse()
            .map_err(|_| "there is no IPv6 address in the brackets")?;
        return usable(v6.into());
    }

    if host.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        let v4: std::net::Ipv4Addr = host
            .parse()
            .map_err(|_| "the host is not an IPv4 address")?;
        return usable(v4.into());
    }

    if is_host_name(host) {
        Ok(())
    } else {
        Err("the host is neither an address nor a name")
    }
}

fn usable(address: IpAddr) -> Result<(), &'static str> {
    unusable(address).map_or(Ok(()), Err)
}
