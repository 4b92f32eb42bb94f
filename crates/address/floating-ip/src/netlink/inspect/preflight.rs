//! Read-only preflight checks of a host before it holds a floating IP.

use crate::netlink::address::AddressHandle;
use crate::netlink::kernel::socket::is_errno;
use crate::netlink::neighbours::conflict::find_responder;
use crate::pause::runs_under_hypervisor;
use rustix::io::Errno;
use std::fs;
use std::io;
use std::net::IpAddr;
use twinsite_model::{HardwareAddress, InterfaceName};

/// The required capabilities, with their numbers (`include/uapi/linux/capability.h`).
const REQUIRED_CAPABILITIES: [(u32, &str, &str); 3] = [
    (
        12,
        "CAP_NET_ADMIN",
        "to assign the address to its interface and to block it",
    ),
    (
        13,
        "CAP_NET_RAW",
        "to announce on the network where the address is",
    ),
    (10, "CAP_NET_BIND_SERVICE", "to listen on ports below 1024"),
];

/// A preflight finding for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostFinding {
    /// Whether the finding prevents this host from holding the address.
    pub forbids: bool,
    /// The problem and its remedy, in one line.
    pub what: String,
}

/// Returns why this host could not add the address to the interface now, in one line with the
/// remedy. The check is read-only and sends no packets, so it may run at any time.
pub fn obstacle(ip: IpAddr, interface: &InterfaceName) -> Option<String> {
    let check = || {
        let mut address = AddressHandle::open(ip, interface.as_str())?;
        let found = address.interface()?;
        if found.is_up {
            address.foreign()
        } else {
            Ok(Some(down_message(interface.as_str())))
        }
    };
    check().unwrap_or_else(|error| Some(lookup_failure_message(interface.as_str(), &error)))
}

/// Whether this host's network configuration has assigned the address.
pub fn is_assigned_by_host(ip: IpAddr, interface: &InterfaceName) -> bool {
    let foreign = AddressHandle::open(ip, interface.as_str()).and_then(|mut it| it.foreign());
    foreign.is_ok_and(|remedy| remedy.is_some())
}

pub(crate) fn down_message(interface: &str) -> String {
    format!("the interface `{interface}` is down: `ip link set {interface} up`")
}

pub(crate) fn lookup_failure_message(interface: &str, error: &io::Error) -> String {
    if is_errno(error, Errno::NODEV) {
        format!("this host has no interface `{interface}`; `ip link` lists what it has")
    } else {
        format!("cannot inspect the interface `{interface}`: {error}")
    }
}

/// The host that holds an address according to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedHolder {
    /// The caller knows of no owner. A node may still hold the address.
    NoHost,
    ThisHost,
    AnotherHost,
}

/// Checks whether this host could hold the address on the interface. An address that is in use is
/// no finding if the `expected` holder explains it.
///
/// If this host lacks the address, the check probes the local network for another holder. The
/// findings also cover missing capabilities and a virtual machine.
pub fn preflight_check(
    ip: IpAddr,
    interface: &InterfaceName,
    expected: ExpectedHolder,
) -> Vec<HostFinding> {
    let mut findings = Vec::new();
    match state_of(ip, interface.as_str()) {
        Ok(state) => {
            // Only a warning, because the responder may be an owner that the caller does not know.
            if expected != ExpectedHolder::AnotherHost
                && let Some(holder) = state.answered_by
            {
                let what = format!(
                    "{ip} is answered for by the host with the hardware address {holder}: \
                     remove the address from that host, unless it is the node that owns it now"
                );
                findings.push(HostFinding {
                    forbids: false,
                    what,
                });
            }

            if !state.is_up {
                findings.push(HostFinding {
                    forbids: true,
                    what: down_message(interface.as_str()),
                });
            }

            // The host can still hold the address. Only the announcements by ARP or neighbour
            // advertisement need an Ethernet address.
            if !state.hardware {
                let what = format!(
                    "the interface `{interface}` has no Ethernet address, so the floating IP \
                     cannot be announced on it"
                );
                findings.push(HostFinding {
                    forbids: false,
                    what,
                });
            }

            if let Some(what) = state.foreign {
                // A foreign assignment has another prefix length or interface than a node would
                // use. A node cannot remove it, and refuses to start.
                let what = format!("{ip} is on this host now: {what}");
                findings.push(HostFinding {
                    forbids: true,
                    what,
                });
            } else if state.has_address && expected != ExpectedHolder::ThisHost {
                let what = format!(
                    "{ip} is on this host now: unless a twinsite node holds it here, remove it \
                     from the network configuration"
                );
                findings.push(HostFinding {
                    forbids: false,
                    what,
                });
            }
        }
        Err(error) => {
            findings.push(HostFinding {
                forbids: true,
                what: lookup_failure_message(interface.as_str(), &error),
            });
        }
    }

    // These are only warnings, because the node's systemd unit may grant what this process lacks.
    findings.extend(capabilities().into_iter().map(|what| HostFinding {
        forbids: false,
        what,
    }));
    findings.extend(virtual_machine().map(|what| HostFinding {
        forbids: false,
        what,
    }));
    findings
}

struct State {
    is_up: bool,
    /// Whether the interface has an Ethernet address other than zero.
    hardware: bool,
    has_address: bool,
    /// Remedy for an assignment by the host's own network configuration.
    foreign: Option<String>,
    /// Another host that answers for the address.
    answered_by: Option<HardwareAddress>,
}

fn state_of(ip: IpAddr, interface: &str) -> io::Result<State> {
    let mut address = AddressHandle::open(ip, interface)?;
    let found = address.interface()?;
    let hardware = found.hardware.filter(|hardware| *hardware != [0; 6]);
    let has_address = address.is_assigned()?;
    let foreign = address.foreign()?;

    let answered_by = if found.is_up
        && !has_address
        && let Some(hardware) = hardware
    {
        // Without the capability the probe fails. The missing capability is reported separately.
        find_responder(ip, found.index, hardware).unwrap_or(None)
    } else {
        None
    };

    Ok(State {
        is_up: found.is_up,
        hardware: hardware.is_some(),
        has_address,
        foreign,
        answered_by,
    })
}

/// Describes the capabilities that a node needs and this process lacks.
fn capabilities() -> Vec<String> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let Some(effective) = effective.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok())
    else {
        return vec!["/proc/self/status does not list the capabilities of this process".to_owned()];
    };

    let missing = REQUIRED_CAPABILITIES
        .iter()
        .filter(|(bit, ..)| effective >> bit & 1 == 0);
    missing
        .map(|(_, name, why)| {
            format!(
                "this process has no {name}, which a node needs {why}; the systemd units grant it"
            )
        })
        .collect()
}

/// Warns about a virtual machine: a paused guest's clocks may stop, and the lease deadline with
/// them.
fn virtual_machine() -> Option<String> {
    let warning = "this is a virtual machine: after a pause that outlasts the lease, it can briefly \
                   answer beside its successor; run `twinsite switchover` before a live migration \
                   or a snapshot of the owner";
    (runs_under_hypervisor() == Some(true)).then(|| warning.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_obstacle_is_reported_with_its_remedy() {
        let ip = "192.0.2.7".parse().unwrap();
        let lo = InterfaceName::new("lo").unwrap();
        let missing = obstacle(ip, &InterfaceName::new("nothing7").unwrap()).unwrap();
        assert!(missing.contains("`ip link` lists"), "{missing}");
        assert_eq!(obstacle(ip, &lo), None);
        let configured = obstacle("127.0.0.1".parse().unwrap(), &lo).unwrap();
        assert!(
            configured.contains("the network configuration of this host"),
            "{configured}"
        );
    }

    #[test]
    fn reports_blocking_and_non_blocking_findings() {
        let ip = "192.0.2.7".parse().unwrap();
        let missing = preflight_check(
            ip,
            &InterfaceName::new("nothing7").unwrap(),
            ExpectedHolder::NoHost,
        );
        assert!(
            missing[0].forbids && missing[0].what.contains("no interface `nothing7`"),
            "{missing:?}"
        );

        let loopback = preflight_check(
            "127.0.0.1".parse().unwrap(),
            &InterfaceName::new("lo").unwrap(),
            ExpectedHolder::NoHost,
        );
        let warns_about = |part: &str| {
            loopback
                .iter()
                .any(|finding| finding.what.contains(part) && !finding.forbids)
        };
        assert!(warns_about("no Ethernet address"), "{loopback:?}");

        let configured = loopback.iter().find(|finding| finding.forbids).unwrap();
        assert!(
            configured
                .what
                .contains("`ip address del 127.0.0.1/8 dev lo`"),
            "{loopback:?}"
        );
    }
}
