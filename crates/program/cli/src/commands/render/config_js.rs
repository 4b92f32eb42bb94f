//! Renders the meeting server's `config.js` by filling the adjacent template with the instance's
//! settings.

use super::CliError;
use super::input::{Fragment, RenderInput};
use crate::bootstrap::{COOKIE_SECRET, HOST_COOKIE_SECRET};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use twinsite_model::spec::{ProviderKind, UpstreamProtocol, UpstreamSpec};
use twinsite_node_config::redis_settings::PrimarySource;

const TEMPLATE: &str = include_str!("config.js");
/// Default address of the announce endpoint, used without a node.toml.
const ENDPOINT: &str = "127.0.0.1:7103";
/// The Redis port given in the meeting service's documentation.
const REDIS_PORT: u16 = 6_379;

pub(super) fn render(known: &RenderInput, upstream: &UpstreamSpec) -> Result<Fragment, CliError> {
    let ports = known.plan()?.ports(&upstream.name).ok_or_else(|| {
        CliError::Usage(format!(
            "{}: `{}` is no meeting instance; name an upstream of a route with rooms",
            known.cluster_file.display(),
            upstream.name
        ))
    })?;

    let address: Option<SocketAddr> = upstream.address.parse().ok();
    let port = upstream
        .address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok());
    let is_ipv6 = address.is_some_and(|address| address.is_ipv6());
    let speaks_tls = upstream.protocol == UpstreamProtocol::Https;
    let http_only_why = if speaks_tls {
        "cluster.toml sets `protocol = \"https\"`, so this instance terminates TLS itself."
    } else {
        "The nodes terminate TLS, and use plain HTTP to this instance."
    };

    let site = known.spec.site(&upstream.site);
    let floating = known
        .spec
        .first_entrances()
        .filter(|ip| ip.provider != ProviderKind::Loopback);

    let values = [
        ("%UPSTREAM%", json!(upstream.name)),
        ("%ANNOUNCED_FILE%", json!(known.announced_file(upstream))),
        ("%ENDPOINT%", endpoint(known)),
        ("%ADDRESS%", json!(address.map(|address| address.ip()))),
        (
            "%SITE_ADDRESS%",
            json!(site.and_then(|it| {
                it.announced_name
                    .clone()
                    .or(it.announced_ip.map(|ip| ip.to_string()))
            })),
        ),
        (
            "%FLOATING_IPS%",
            floating.filter_map(|ip| Some(json!(ip.address?))).collect(),
        ),
        (
            "%HAS_SECOND_ENTRANCE%",
            json!(
                known
                    .spec
                    .floating_ips
                    .with_spares()
                    .iter()
                    .any(twinsite_model::spec::FloatingIpSpec::is_second_entrance)
            ),
        ),
        ("%FORWARDED%", json!(known.spec.media.forward)),
        ("%PROBE_PORT%", json!(ports.probe())),
        (
            "%LISTEN_ANY%",
            json!(if is_ipv6 { "::" } else { "0.0.0.0" }),
        ),
        ("%HTTP_ONLY%", json!(!speaks_tls)),
        (
            "%LISTEN_HOST%",
            json!(address.map_or_else(|| "0.0.0.0".to_owned(), |address| address.ip().to_string())),
        ),
        ("%LISTEN_PORT%", json!(port)),
        ("%TRUST_PROXY%", json!(proxies(known))),
        ("%REDIS%", redis(known)),
        ("%COOKIE_SECRET%", json!(cookie_secret(known)?)),
        ("%RTC_MIN%", json!(ports.media().first())),
        ("%RTC_MAX%", json!(ports.media().last())),
    ];

    let text = TEMPLATE
        .replace("%HTTP_ONLY_WHY%", http_only_why)
        .replace("%NAME%", upstream.name.as_str());
    Ok(Fragment {
        path: Path::new("config.js").to_owned(),
        text: fill(&text, &values),
    })
}

/// Replaces the placeholders of a template, but none within a value.
fn fill(template: &str, values: &[(&str, Value)]) -> String {
    let Some(((place, value), rest)) = values.split_first() else {
        return template.to_owned();
    };
    template
        .split(place)
        .map(|part| fill(part, rest))
        .collect::<Vec<_>>()
        .join(&value.to_string())
}

/// Returns the secret that all instances share, if the host's files or the cluster's folder have it.
fn cookie_secret(known: &RenderInput) -> Result<Option<String>, CliError> {
    if known.spec.media.server.is_none() {
        return Ok(None);
    }

    let in_cluster_folder = known.cluster_file.with_file_name(COOKIE_SECRET);
    let path = match &known.local_node {
        Some(node) => node.file.with_file_name(HOST_COOKIE_SECRET),
        None if in_cluster_folder.exists() => in_cluster_folder,
        None => known.cluster_file.with_file_name(HOST_COOKIE_SECRET),
    };

    // A user who may not look into the folder must get an error, and no file without the secret.
    if matches!(path.try_exists(), Ok(false)) {
        return Ok(None);
    }

    Ok(Some(twinsite_diagnostics::read_secret(&path)?))
}

fn endpoint(known: &RenderInput) -> Value {
    let address = match &known.node {
        Some(node) => node.announce.as_ref().map(|announce| announce.listen),
        None => ENDPOINT.parse().ok(),
    };
    address.map_or(
        Value::Null,
        |address| json!({ "host": address.ip(), "port": address.port() }),
    )
}

/// Returns the source addresses of the proxy nodes.
fn proxies(known: &RenderInput) -> String {
    let serving = known.spec.nodes.iter().filter(|node| node.kind.serves());
    let addresses: BTreeSet<_> = serving
        .flat_map(|node| node.http.iter().chain([&node.peer]).map(SocketAddr::ip))
        .collect();

    // The kernel picks the source address of a loopback connection.
    let loopback = addresses
        .iter()
        .any(std::net::IpAddr::is_loopback)
        .then(|| "loopback".to_owned());
    addresses
        .iter()
        .map(ToString::to_string)
        .chain(loopback)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns the host's Redis endpoint. A cluster without endpoints uses its session store, which the
/// service may share.
fn redis(known: &RenderInput) -> Value {
    if let Some(endpoint) = known.node.as_ref().and_then(|node| node.redis.as_ref()) {
        return json!({ "host": endpoint.listen.ip(), "port": endpoint.listen.port() });
    }
    if PrimarySource::of(&known.spec).is_some() {
        return json!({ "host": "127.0.0.1", "port": REDIS_PORT });
    }

    let url: Option<http::Uri> = known
        .spec
        .sessions
        .url
        .as_ref()
        .and_then(|url| url.parse().ok());
    let host = url
        .as_ref()
        .and_then(http::Uri::host)
        .unwrap_or("127.0.0.1");

    let port = url
        .as_ref()
        .and_then(http::Uri::port_u16)
        .unwrap_or(REDIS_PORT);
    let speaks_tls = url.as_ref().and_then(http::Uri::scheme_str) == Some("rediss");
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if speaks_tls {
        json!({ "host": host, "port": port, "tls": true })
    } else {
        json!({ "host": host, "port": port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_within_a_value_stays() {
        assert_eq!(
            fill("%A% %B%", &[("%A%", json!("%B%")), ("%B%", json!(1))]),
            "\"%B%\" 1"
        );
    }
}
