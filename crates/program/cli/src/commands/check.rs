//! `twinsite check`: preflight checks to run before a node starts.

mod files;
mod findings;
mod host;
mod hosts;
mod margins;
mod network;
mod program;
mod redis;
mod sandbox;
mod specification;
mod user;

use super::arguments::CheckArguments;
use super::connect::at_cluster;
use crate::error::{CliError, Exit};
use findings::Findings;
use margins::Measurements;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;
use twinsite_floating_ip::{
    AddressProviderError, ClientPath, ExpectedHolder, HostFinding, client_path, local_address,
    packets_are_not_forwarded, preflight_check, preflight_check_routed,
};
use twinsite_model::spec::DnsProviderKind;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::timing::Inequality;
use twinsite_model::{FloatingIpName, InterfaceName, NodeId, Profile, Timing};
use twinsite_node::tasks::{Destination, ProviderClients, TlsProbe, may_hold};
use twinsite_node_config::config::{self, HostConfig};
use twinsite_node_config::identity::TlsCredentials;
use twinsite_node_config::{certificate_status, live_credentials};
use twinsite_providers::RoutedError;
use twinsite_proxy::{CertificateFinding, Descriptors, check_certificates};

/// Timeout for each provider call.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Checks the configuration, or only the timings of a profile.
pub(super) fn run(arguments: &CheckArguments) -> Result<Exit, CliError> {
    if arguments.all {
        return at_cluster(&arguments.client, hosts::run(&arguments.client));
    }

    // A specification describes no single host, so `--config` can check only its content too.
    let config = arguments.config.as_deref();
    let named_spec = config.filter(|path| specification::is_specification(path));
    if let Some(path) = arguments.file.as_deref().or(named_spec) {
        return check_content(arguments, path);
    }

    let Some(path) = config else {
        let timing = Timing::of(profile(&arguments.profile)?);
        return show(arguments, None, &timing, &Findings::default(), None);
    };

    let loaded = config::load(path)?;
    let credentials = live_credentials::load(&loaded)?;
    let mut found = check_certificate(&loaded, &credentials)?;
    let fits = found.problems.is_empty();
    let owners = crate::runtime::runtime()?.block_on(network::owners(&loaded, &credentials));
    found.add(specification::findings(&loaded.spec));
    crate::runtime::runtime()?.block_on(specification::judge_clear_text(&loaded, &mut found));

    for (ip, HostFinding { forbids, what }) in check_floating_ips(&loaded, &owners) {
        let list = if forbids {
            &mut found.problems
        } else {
            &mut found.warnings
        };
        list.push(format!("floating IP `{ip}`: {what}"));
    }

    found.add(host::check_host(&loaded, path));
    found.add(files::check_files(&loaded));
    let is_owner = owners.values().any(|owner| *owner == loaded.me.id);
    found
        .warnings
        .extend(program::warnings(&loaded, path, is_owner));
    found.add(check_providers(&loaded)?);
    found.add(crate::runtime::runtime()?.block_on(redis::check_redis(&loaded, arguments.network)));

    if loaded.spec.media.forward {
        let held = loaded
            .spec
            .floating_ips
            .with_spares()
            .iter()
            .filter(|ip| may_hold(&loaded, ip));
        found.warnings.extend(held.filter_map(|ip| {
            let setting = packets_are_not_forwarded(ip.address?)?;
            Some(format!(
                "floating IP `{}`: media is not forwarded to other hosts; set {setting} = 1",
                ip.name
            ))
        }));
    }

    if loaded.me.kind.serves() {
        found
            .warnings
            .extend(Descriptors::raise().shortage(loaded.spec.proxy.connections_max));
        found.problems.extend(acme_problems(&loaded));
        for certificate in check_certificates(&loaded.spec.certificates) {
            match certificate {
                CertificateFinding::Unusable(what) => found.problems.push(what),
                CertificateFinding::EndsSoon(what) => found.warnings.push(what),
            }
        }
    }

    let mut reached = None;
    if arguments.network {
        let on_network =
            crate::runtime::runtime()?.block_on(network::probe_all(&loaded, &credentials));
        found.add(Findings {
            problems: on_network.problems,
            warnings: on_network.warnings,
        });
        reached = Some(on_network.well);
    }

    show(
        arguments,
        Some((&loaded, fits)),
        &loaded.spec.timing(),
        &found,
        reached,
    )
}

fn check_content(arguments: &CheckArguments, path: &Path) -> Result<Exit, CliError> {
    let spec = specification::read(path)?;
    let found = specification::findings(&spec);
    let exit = show(arguments, None, &spec.timing(), &found, None)?;
    if exit == Exit::Done && !arguments.client.json {
        crate::output::escaped(&format!("{} is valid", path.display()))?;
    }
    Ok(exit)
}

/// Prints the findings. `of` is the node, and whether its certificate is usable.
fn show(
    arguments: &CheckArguments,
    of: Option<(&HostConfig, bool)>,
    timing: &Timing,
    Findings { problems, warnings }: &Findings,
    reached: Option<usize>,
) -> Result<Exit, CliError> {
    let rules = timing.inequalities();
    let holds = problems.is_empty() && rules.iter().all(|rule| rule.holds);

    let measured = arguments
        .timing
        .then(|| Measurements::fetch(&arguments.client));

    if arguments.client.json {
        let rules: Vec<_> = rules.iter().map(to_json).collect();
        let wait_ms = timing.wait().as_secs_f64() * 1e3;
        let round_trip_max_ms = timing.round_trip_max().as_secs_f64() * 1e3;
        crate::output::json(&json!({
            "ok": holds,
            "reached": reached,
            "problems": problems,
            "warnings": warnings,
            "wait_ms": wait_ms,
            "round_trip_max_ms": round_trip_max_ms,
            "timing": rules,
            "takeover_limit_ms": timing.takeover_limit().as_secs_f64() * 1e3,
            "detection_time_ms": timing.detection_time().as_secs_f64() * 1e3,
            "attempt_limit_ms": timing.attempt_limit().as_secs_f64() * 1e3,
            "measured": measured.and_then(Result::ok).map(|measured| measured.to_json()),
        }))?;
    } else {
        if let Some((loaded, fits)) = of {
            let name = &loaded.me.name;
            let id = loaded.me.id;
            let cluster = &loaded.spec.cluster;
            let site = &loaded.me.site;
            let result = if fits {
                "configuration and certificate match"
            } else {
                "its certificate cannot be used"
            };
            crate::output::line(&format!(
                "node {name} (id {id}) of cluster {cluster}, site {site}: {result}"
            ))?;
        }

        if let Some(reached) = reached {
            crate::output::line(&format!(
                "{reached} ports of other hosts respond as expected"
            ))?;
        }

        for warning in warnings {
            crate::output::line(&format!("warning: {warning}"))?;
        }
        for problem in problems {
            crate::output::line(&format!("problem: {problem}"))?;
        }
        if arguments.timing || rules.iter().any(|rule| !rule.holds) {
            print_timing(timing, &rules)?;
        }

        match measured {
            Some(Ok(measured)) => crate::output::line(&format!("\n{}", measured.text(timing)))?,
            Some(Err(error)) => {
                crate::output::line(&format!("\nNo measurements of a running cluster: {error}"))?;
            }
            None => {}
        }
    }
    Ok(if holds { Exit::Done } else { Exit::Refused })
}

/// Whether other nodes accept this one's certificate, and for how long.
fn check_certificate(
    loaded: &HostConfig,
    credentials: &TlsCredentials,
) -> Result<Findings, CliError> {
    let mut found = Findings::default();
    certificate_status::preflight_check(loaded, &mut found.problems, &mut found.warnings)?;
    if let Err(error) = TlsProbe::new(credentials, &loaded.spec.cluster) {
        let key = loaded.node.tls.key.display();
        let cert = loaded.node.tls.cert.display();
        found.problems.push(format!(
            "{key} is not the key of {cert} ({error}): copy both files from the same folder"
        ));
    }
    Ok(found)
}

/// Returns the host settings that interfere with the floating IPs that this node may hold.
fn check_floating_ips(
    loaded: &HostConfig,
    owners: &BTreeMap<String, NodeId>,
) -> Vec<(FloatingIpName, HostFinding)> {
    let held = loaded
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| may_hold(loaded, ip));

    let found = held.flat_map(|ip| {
        let Some(address) = ip.address else {
            return public_address_findings(loaded, ip);
        };
        let holder = match owners.get(ip.name.as_str()) {
            Some(owner) if *owner == loaded.me.id => ExpectedHolder::ThisHost,
            Some(_) => ExpectedHolder::AnotherHost,
            None => ExpectedHolder::NoHost,
        };
        let mut found: Vec<_> = if ip.reach().is_routed() {
            let lacks =
                preflight_check_routed(address, loaded.node.permanent_interface(ip).as_ref()).err();
            lacks
                .map(|error| HostFinding {
                    forbids: true,
                    what: error.to_string(),
                })
                .into_iter()
                .collect()
        } else {
            loaded
                .node
                .interface(ip)
                .map(|interface| preflight_check(address, &interface, holder))
                .unwrap_or_default()
        };

        let path = path_finding(client_path(
            address,
            loaded
                .node
                .interface(ip)
                .as_ref()
                .map(InterfaceName::as_str),
        ));
        found.extend(path.filter(|finding| !found.contains(finding)));
        found
            .into_iter()
            .map(move |finding| (ip.name.clone(), finding))
            .collect()
    });
    found.collect()
}

/// Finds the public addresses for which this host has no address to listen at.
fn public_address_findings(
    loaded: &HostConfig,
    name: &FloatingIpSpec,
) -> Vec<(FloatingIpName, HostFinding)> {
    let finding = |public: &IpAddr| HostFinding {
        forbids: true,
        what: AddressProviderError::NoWayTo(*public).to_string(),
    };
    let public = loaded.me.public_addresses.iter();
    let missing = public.filter(|public| !name.is_spare() && local_address(**public).is_none());
    missing
        .map(|public| (name.name.clone(), finding(public)))
        .collect()
}

/// A missing route is only a warning, because all clients may be in the local network.
fn path_finding(path: ClientPath) -> Option<HostFinding> {
    match path {
        ClientPath::Good | ClientPath::Unknown => None,
        ClientPath::NoCarrier(what) => Some(HostFinding {
            forbids: true,
            what,
        }),
        ClientPath::NoRoute(what) | ClientPath::GatewaySilent(what) => Some(HostFinding {
            forbids: false,
            what,
        }),
    }
}

/// Finding for an address whose check the rate limit has prevented.
const NOT_CHECKED: &str = "its servers were not checked, to keep within the provider's rate limit";

/// Asks the providers where the addresses are routed and whether they can be moved. Read-only.
fn check_providers(loaded: &HostConfig) -> Result<Findings, CliError> {
    let provider_clients = ProviderClients::new(&loaded.node.provider)?;
    let ways = loaded
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter_map(|ip| {
            Some((
                &ip.name,
                provider_clients
                    .routing_api(ip.provider, Destination::of(&loaded.spec, ip, &[]))?,
            ))
        });
    let ways: Vec<_> = ways.collect();
    let mut found = Findings::default();
    if ways.is_empty() {
        return Ok(found);
    }

    crate::runtime::runtime()?.block_on(async {
        for (ip, way) in ways {
            let read = async {
                way.routing().await?;
                way.warnings().await
            };
            match timeout(RESPONSE_TIMEOUT, read).await {
                Ok(Ok(warnings)) => {
                    let mut findings = way
                        .preflight_check()
                        .await
                        .unwrap_or_else(|| vec![NOT_CHECKED.to_owned()]);
                    findings.extend(warnings);
                    found.warnings.extend(
                        findings
                            .iter()
                            .map(|what| format!("floating IP `{ip}`: {what}")),
                    );
                }
                Ok(Err(RoutedError::Deferred(_))) => {
                    found
                        .warnings
                        .push(format!("floating IP `{ip}`: {NOT_CHECKED}"));
                }
                Ok(Err(error)) => found.problems.push(format!("floating IP `{ip}`: {error}")),
                Err(_) => found
                    .problems
                    .push(format!("floating IP `{ip}`: its provider does not respond")),
            }
        }
    });
    Ok(found)
}

/// Returns what this host lacks to order certificates.
fn acme_problems(loaded: &HostConfig) -> Vec<String> {
    let Some(acme) = &loaded.spec.acme else {
        return Vec::new();
    };

    // `check_providers` reports a table that is unusable.
    let clients = ProviderClients::new(&loaded.node.provider);
    let is_missing =
        |service: &DnsProviderKind| clients.as_ref().is_ok_and(|it| it.dns(*service).is_none());
    let missing = acme.dns.filter(is_missing).map(|service| {
        let table = service.table();
        format!(
            "acme.dns: this host cannot change DNS records; add [provider.{table}] to node.toml"
        )
    });

    let key_files = acme
        .authorities()
        .into_iter()
        .filter_map(|authority| Some(authority.external_account?.key_file));
    let unreadable = key_files.chain(acme.ca_file.clone()).filter_map(|path| {
        let error = std::fs::File::open(&path).err()?;
        Some(format!(
            "[acme] names {}: {error}; put the file on every serving host",
            path.display()
        ))
    });
    missing.into_iter().chain(unreadable).collect()
}

fn profile(name: &str) -> Result<Profile, CliError> {
    let named = Profile::ALL
        .into_iter()
        .find(|profile| profile.to_string() == name);
    named.ok_or_else(|| CliError::Usage(format!("--profile `{name}`: write lan, region or wan")))
}

fn print_timing(timing: &Timing, rules: &[Inequality]) -> Result<(), CliError> {
    let mut table = crate::output::table(&["", "RULE", "NUMBERS", "WHY"]);
    for rule in rules {
        let mark = if rule.holds { "ok" } else { "BROKEN" };
        table.add_row([
            mark,
            rule.rule,
            &format!("{:?} < {:?}", rule.low, rule.high),
            rule.why,
        ]);
    }

    crate::output::line(&table.to_string())?;
    crate::output::line(&format!(
        "\n\
         The leader waits W = lease*(1+r)/(1-r) + slack = {:.1} ms for a silent owner (r = {} \
         ppm).\n\
         With a healthy quorum and standby, clients are served again within T = 6*election_max + \
         2*lease + W = {:.1} s.\n\
         Add {:.1} s if the owner runs but is unreachable, {:.1} s for each standby that fails, \
         and a provider's time.\n\
         The round trip between any two nodes must take less than {:.1} ms, or leases may \
         expire.\n\
         Assumptions for every machine: its clock drifts by at most r; its disks keep synced \
         data; its kernel ends\n\
         a process within the slack after SIGKILL; all holders of a loopback address share one \
         network namespace.\n\
         A hypervisor that pauses a whole guest may stop its clocks: give such machines a longer \
         lease.",
        timing.wait().as_secs_f64() * 1e3,
        timing.drift_ppm,
        timing.takeover_limit().as_secs_f64(),
        timing.detection_time().as_secs_f64(),
        timing.attempt_limit().as_secs_f64(),
        timing.round_trip_max().as_secs_f64() * 1e3
    ))
}

fn to_json(rule: &Inequality) -> serde_json::Value {
    json!({
        "rule": rule.rule,
        "low_ms": rule.low.as_secs_f64() * 1e3,
        "high_ms": rule.high.as_secs_f64() * 1e3,
        "holds": rule.holds,
        "why": rule.why,
    })
}
