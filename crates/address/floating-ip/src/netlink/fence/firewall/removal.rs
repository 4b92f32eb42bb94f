//! Removes the rules of an address that this node no longer manages.

use super::INSTALLING;
use super::installation::{FAMILIES, leave_base_chains};
use crate::netlink::address::AddressHandle;
use crate::netlink::fence::placement::{OWN_PREFIX, Placement};
use crate::netlink::fence::rule_label::RuleLabel;
use crate::netlink::fence::rule_set::RuleSet;
use crate::netlink::fence::rules::{DEADLINE, UNBLOCKED_SET};
use crate::netlink::fence::stale_sockets;
use crate::netlink::kernel::nftables::{self, Change};
use crate::netlink::kernel::socket::{NetlinkSocket, is_errno, network_namespace};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute,
    SetMessage,
};
use parking_lot::Mutex;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use twinsite_model::FloatingIpName;

/// The errors of a process without `CAP_NET_ADMIN` and of a kernel without nftables. Neither can
/// have created rules.
const NO_ACCESS: [Errno; 5] = [
    Errno::PERM,
    Errno::ACCESS,
    Errno::OPNOTSUPP,
    Errno::AFNOSUPPORT,
    Errno::PROTONOSUPPORT,
];

/// The rules that this process has created, by network namespace. Its readers must not take the
/// lock of the rule set, which a refresh of the windows needs.
static INSTALLED: Mutex<BTreeSet<(u64, FloatingIpName, IpAddr)>> = Mutex::new(BTreeSet::new());

/// Notes new rules under the name of their own tables.
pub(super) fn note_installation(table: &str, address: IpAddr) {
    let name = table
        .strip_prefix(OWN_PREFIX)
        .and_then(|name| name.parse().ok());
    INSTALLED
        .lock()
        .extend(name.map(|name| (network_namespace(), name, address)));
}

/// Returns the floating IPs for which this process has created rules, and has not removed them.
pub fn installed_rules() -> Vec<(FloatingIpName, IpAddr)> {
    let namespace = network_namespace();
    let installed = INSTALLED.lock();
    installed
        .iter()
        .filter(|(of, ..)| *of == namespace)
        .map(|(_, name, address)| (name.clone(), *address))
        .collect()
}

/// Removes the rules of a floating IP from its own and from shared tables, so that other programs
/// can use the address.
///
/// Returns false, without a change, while a holder has the address on an interface.
pub fn remove_rules(name: &FloatingIpName, address: IpAddr) -> io::Result<bool> {
    match remove(name, address) {
        Err(error) if NO_ACCESS.iter().any(|errno| is_errno(&error, *errno)) => Ok(true),
        removed => removed,
    }
}

/// Does the work of [`remove_rules`], but also fails where nftables is not accessible.
fn remove(name: &FloatingIpName, address: IpAddr) -> io::Result<bool> {
    let rule_set = RuleSet::of_this_namespace()?;
    // The lock keeps other threads from installing an address's first rules during the removal.
    let _installing = INSTALLING.lock();

    // The rules must stay while a holder has the address, because the holder may freeze. The call
    // searches all interfaces, so `lo` is only a placeholder.
    if AddressHandle::open(address, "lo")?.is_leased()? {
        return Ok(false);
    }

    let own_table = format!("{OWN_PREFIX}{name}");
    let mut changes = Vec::new();
    for family in FAMILIES {
        changes.extend(removals(
            &mut rule_set.lock().socket,
            family,
            &own_table,
            address,
        )?);
    }

    let has_rules = !changes.is_empty();
    // Without the rules, an IPv6 socket of an earlier holder would send again, although its address
    // is gone. So such sockets are destroyed first. A failure does not stop the removal: not every
    // kernel can destroy sockets, and the rules would keep blocking other programs.
    if has_rules && let Err(error) = stale_sockets::destroy_connections(address) {
        tracing::warn!(
            ip = %address,
            %error,
            "kernel cannot destroy stale connections; they may still send data"
        );
    }

    let mut rule_set = rule_set.lock();
    if has_rules {
        // The sets vanish in the same transaction. So a later attempt to unblock the address fails,
        // and its holder restores the rules.
        rule_set.commit(changes)?;
    }
    // This process's records may still list rules that another program has deleted.
    rule_set.forget_address(&own_table, address);
    INSTALLED
        .lock()
        .remove(&(network_namespace(), name.clone(), address));
    drop(rule_set);
    if has_rules {
        tracing::info!(ip = %name, %address, "rules of a former floating IP removed");
    }
    Ok(true)
}

/// Returns the changes that remove an address from the tables of one family. A table that serves
/// only this address is deleted. A shared table keeps the rules of the other addresses.
fn removals(
    socket: &mut NetlinkSocket,
    family: NetfilterProtoFamily,
    own_table: &str,
    address: IpAddr,
) -> io::Result<Vec<Change>> {
    // The interface is left empty, because the shared tables of all interfaces are searched.
    let shared = Placement::shared(address, "");
    let mut changes = Vec::new();

    let is_candidate =
        |table: &&String| *table == own_table || shared.is_table_on_any_interface(table);
    for table in nftables::table_names(socket, family)?
        .iter()
        .filter(is_candidate)
    {
        let rules = nftables::labels(socket, family, table)?;
        let is_entry_rule = |rule: &RuleLabel| rule.gated_address() == Some(address);
        let is_of_address =
            |rule: &RuleLabel| is_entry_rule(rule) || shared.owns_chain(&rule.chain);

        // A table without rules of this address stays. That includes `own_table`, because the
        // floating IP's name may stand for another address by now.
        if !rules.iter().any(is_of_address) {
            continue;
        }

        if table == own_table || rules.iter().all(is_of_address) {
            changes.push((
                family,
                NfTablesMessage::DeleteTable(nftables::named(table)),
                0,
            ));
        } else {
            changes.extend(leave_base_chains(family, &rules, address));
            changes.extend(
                delete_objects(table, &shared, &rules)
                    .into_iter()
                    .map(|change| (family, change, 0)),
            );
        }
    }
    Ok(changes)
}

/// Returns the messages that delete an address's chains and its set from a shared table.
///
/// `rules` are all rules of the table. The result is empty if the address's chains contain none of
/// them. The transaction must delete the jumps from the base chains first.
fn delete_objects(table: &str, shared: &Placement, rules: &[RuleLabel]) -> Vec<NfTablesMessage> {
    let own_rules = rules.iter().filter(|rule| shared.owns_chain(&rule.chain));
    let mut chains: BTreeSet<_> = own_rules.map(|rule| rule.chain.clone()).collect();
    if chains.is_empty() {
        return Vec::new();
    }

    // The deadline chain is empty while the address is blocked, so `rules` may not show it.
    chains.insert(shared.object(DEADLINE));
    // Without a rule's handle, `DeleteRule` empties the whole chain.
    let flush = |chain: &String| {
        let attributes = vec![
            RuleAttribute::Table(table.to_owned()),
            RuleAttribute::Chain(chain.clone()),
        ];
        NfTablesMessage::DeleteRule(RuleMessage { attributes })
    };
    let delete = |chain: &String| {
        let attributes = vec![
            ChainAttribute::Table(table.to_owned()),
            ChainAttribute::Name(chain.clone()),
        ];
        NfTablesMessage::DeleteChain(ChainMessage { attributes })
    };

    let attributes = vec![
        SetAttribute::Table(table.to_owned()),
        SetAttribute::Name(shared.object(UNBLOCKED_SET)),
    ];
    let set = NfTablesMessage::DeleteSet(SetMessage { attributes });

    // All rules go first, because the kernel deletes no chain or set that a rule refers to.
    chains
        .iter()
        .map(flush)
        .chain(chains.iter().map(delete))
        .chain([set])
        .collect()
}
