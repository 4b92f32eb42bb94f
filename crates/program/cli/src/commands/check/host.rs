//! Read-only checks of a node's host: addresses, free ports, files and folders.

use super::findings::Findings;
use super::user::EffectiveUser;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use twinsite_connector::source::is_translated;
use twinsite_floating_ip::{HostListener, HostListeners, is_local, relay_obstacle};
use twinsite_node::tasks::{local_address, local_ports};
use twinsite_node::tasks::{may_hold, relayed_addresses, taken_ports, test_message};
use twinsite_node_config::config::HostConfig;
use twinsite_notify::NotificationTarget;

/// Folders that systemd makes for the service, as set in its unit.
const MADE_BY_SYSTEMD: [&str; 2] = ["/var/lib/twinsite", "/var/log/twinsite"];

pub(super) fn check_host(loaded: &HostConfig, config: &Path) -> Findings {
    let runner = EffectiveUser::of(config);
    let mut found = addresses(loaded, &runner);
    found.problems.extend(files(loaded, config, &runner));
    found.problems.extend(folders(loaded, &runner));

    let message = test_message(loaded.spec.cluster.clone(), loaded.me.name.clone());
    for target in NotificationTarget::all(&loaded.node.notify) {
        if let Err(error) = target.validate(&message) {
            found.problems.push(format!(
                "[notify] could not reach {}: {error}",
                target.name()
            ));
        }
    }

    if loaded.node.data.iter().any(|part| part == "~") {
        found.warnings.push(
            "data: `~` is not expanded, and becomes a folder name; write the full path".to_owned(),
        );
    }

    let holds_on_interface = |ip| may_hold(loaded, ip) && loaded.node.interface(ip).is_some();
    if loaded
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .any(holds_on_interface)
    {
        found.warnings.extend(audit_warning(Path::new("/")));
    }

    if let Some(why) = relayed_addresses(loaded)
        .next()
        .and_then(|_| relay_obstacle())
    {
        found.warnings.push(format!(
            "a planned move will close this host's connections: {why}"
        ));
    }

    if loaded.node.cores == Some(0) {
        found
            .problems
            .push("cores: write at least 1, or omit the key to use all cores".to_owned());
    }

    found
}

/// The kernel writes an audit record for each refresh of the firewall, without any audit rule.
fn audit_warning(root: &Path) -> Option<String> {
    let rules = std::fs::read_to_string(root.join("etc/audit/audit.rules")).unwrap_or_default();
    let excludes = |line: &str| {
        !line.starts_with('#') && line.contains("exclude") && line.contains("NETFILTER_CFG")
    };
    (root.join("run/auditd.pid").exists() && !rules.lines().any(excludes)).then(|| {
        "auditd runs, and would log about 1 GB a day while this host holds a floating IP: \
         unless you have done so, add `-a always,exclude -F msgtype=NETFILTER_CFG -F \
         exe=/usr/bin/twinsite` to /etc/audit/rules.d, and run `augenrules --load`"
            .to_owned()
    })
}

/// Addresses at which the node itself listens, and ports of the floating IPs.
fn addresses(loaded: &HostConfig, runner: &EffectiveUser) -> Findings {
    let mut found = Findings::default();
    let me = &loaded.me;
    let here = |address: &SocketAddr| {
        address.ip().is_unspecified() || is_local(address.ip()).unwrap_or(true)
    };

    // Files that are checked on another machine look like those of a host behind NAT.
    let is_behind_nat = is_translated(me.peer) && *runner != EffectiveUser::Caller;
    if is_behind_nat {
        found.warnings.push(format!(
            "this host does not have {}, so its node listens at all addresses; the router must \
             forward the ports {} and {} to it",
            me.peer.ip(),
            me.peer.port(),
            me.api.port()
        ));
    } else if !here(&me.peer) {
        let what = format!(
            "this host does not have {}, the address of {}: its files belong on another host, \
             or the address is missing",
            me.peer.ip(),
            me.name
        );

        // Checking files before they are copied to their host is not an error.
        let list = if *runner == EffectiveUser::Caller {
            &mut found.warnings
        } else {
            &mut found.problems
        };
        list.push(what);
        return found;
    }

    let own = [("node.peer", me.peer), ("node.api", me.api)].into_iter();
    let own = own.chain(
        me.http
            .iter()
            .chain(&me.https)
            .map(|address| ("node.http or https", *address)),
    );
    let own = own.chain(
        loaded
            .node
            .metrics
            .iter()
            .map(|metrics| ("metrics.listen", metrics.listen)),
    );
    found.warnings.extend(entrances_without_route(loaded));

    let listeners = HostListeners::read().unwrap_or_default();
    for (key, address) in own {
        let address = local_address(me, address);
        if !here(&address) {
            found.problems.push(format!(
                "{key} {address}: this machine does not have that address"
            ));
        } else if let Some(program) = listeners.in_the_way(address).find_map(other_program) {
            found.problems.push(format!(
                "{key} {address}: in use by `{program}`; stop it, or choose another port"
            ));
        }
    }

    for ip in loaded
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| may_hold(loaded, ip))
    {
        // The running node listens on this same address, and only root can see its program name.
        let in_the_way = |listener: &HostListener| listener.program();
        let ports = local_ports(&loaded.spec, ip, loaded.me.id);
        let taken = taken_ports(ip, &ports, &listeners, in_the_way).into_iter();
        found
            .problems
            .extend(taken.map(|what| format!("floating IP `{}`: {what}", ip.name)));
    }

    found
}

/// Warns of each second entrance that this node should probe, but to which its host has no route.
fn entrances_without_route(loaded: &HostConfig) -> impl Iterator<Item = String> {
    let probed = loaded
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| ip.is_second_entrance() && loaded.me.kind.votes());
    probed
        .filter(|ip| ip.address.is_some_and(|address| !has_route(address)))
        .map(|ip| {
            format!(
                "this host has no route to {}, so it cannot watch the entrance `{}`: give it IPv{}",
                ip.label(),
                ip.name,
                if ip.has_ipv4_address() { 4 } else { 6 }
            )
        })
}

/// Queries the kernel without sending a packet.
fn has_route(to: IpAddr) -> bool {
    let any: IpAddr = if to.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect((to, 1)))
        .is_ok()
}

/// Name of the program behind a listener, unless it may be the running node.
fn other_program(listener: &HostListener) -> Option<String> {
    let program = listener.program()?;
    (!program.name.starts_with("twinsite")).then_some(program.name)
}

/// Checks the files that the node reads directly. systemd passes those in `credentials` to the
/// service.
fn files(loaded: &HostConfig, config: &Path, runner: &EffectiveUser) -> Vec<String> {
    let handed_over = config.parent().unwrap_or(Path::new("")).join("credentials");
    let node = &loaded.node;
    let certificates = if loaded.me.kind.serves() {
        loaded.spec.certificates.iter()
    } else {
        [].iter()
    };
    let files = [
        config,
        &node.cluster_file,
        &node.tls.ca,
        &node.tls.cert,
        &node.tls.key,
    ]
    .into_iter();

    let files =
        files.chain(certificates.flat_map(|certificate| [&*certificate.chain, &*certificate.key]));
    let sessions = [
        &node.sessions.username_file,
        &node.sessions.password_file,
        &node.sessions.ca_file,
    ];
    let files = files.chain(sessions.into_iter().flatten().map(AsRef::as_ref));
    let commands = node
        .program
        .iter()
        .flat_map(|program| [&program.check, &program.on_change])
        .flatten();

    let files = files.chain(
        commands
            .map(|command| Path::new(&command.program))
            .filter(|path| path.is_absolute()),
    );
    let own =
        files.filter(|file| *runner == EffectiveUser::Caller || !file.starts_with(&handed_over));
    own.filter_map(|file| runner.cannot_read(file)).collect()
}

/// Checks the folders that the node writes to.
fn folders(loaded: &HostConfig, runner: &EffectiveUser) -> Vec<String> {
    let is_made = |folder: &Path| {
        *runner != EffectiveUser::Caller
            && MADE_BY_SYSTEMD.iter().any(|made| folder.starts_with(made))
    };
    let cannot_write = |folder: &Path| {
        if is_made(folder) {
            None
        } else {
            runner.cannot_write_into(folder)
        }
    };

    let data = cannot_write(&loaded.node.data).map(|why| format!("data directory {why}"));
    let log = loaded.node.access_log.as_ref().and_then(|log| {
        let folder = log.parent()?;
        let why = if folder.is_dir() || is_made(folder) {
            cannot_write(folder)?
        } else {
            format!("{}: there is no such folder; create it", folder.display())
        };
        Some(format!("access_log {why}"))
    });
    data.into_iter().chain(log).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn auditd_gets_a_warning_until_it_has_the_rule() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        assert_eq!(audit_warning(root.path()), None);

        write("run/auditd.pid", "7");
        let warning = audit_warning(root.path()).unwrap();
        let rule = warning.split('`').nth(1).unwrap();
        write("etc/audit/audit.rules", &format!("#{rule}"));
        assert!(audit_warning(root.path()).is_some());
        write("etc/audit/audit.rules", rule);
        assert_eq!(audit_warning(root.path()), None);
    }
}
