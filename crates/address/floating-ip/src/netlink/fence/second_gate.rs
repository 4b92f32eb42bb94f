//! A second gate for each held address, in tables that no other program can change.
//!
//! The tables have `flags owner` (Linux 5.13). `nft flush ruleset` skips them, so they still block
//! the address of a frozen holder. They end with their socket, which the guardian keeps open until
//! it has removed a dead node's addresses. They cannot replace the tables of `firewall.rs`, which
//! outlast both processes.
//!
//! All addresses of a process share these tables. The rules apply only to the addresses in the set
//! `held`. A process that has let go of an address thus does not hinder its successor in a reload.

use super::changes::TableChanges;
use super::placement::Placement;
use super::rule_set::RuleSet;
use super::rules::{HELD_SET, Table, UNBLOCKED_SET, tables_of_held};
use crate::netlink::kernel::nftables::{self, Change};
use crate::netlink::kernel::socket::is_errno;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{NfTablesMessage, TableAttribute, TableFlags};
use rustix::io::Errno;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Whether the kernel has the flag; unset until this process has set up an address.
static HAS_OWNER_FLAG: OnceLock<bool> = OnceLock::new();

/// Whether other programs can remove all rules that block an address of this process.
pub fn is_fence_removable() -> bool {
    HAS_OWNER_FLAG.get() == Some(&false)
}

/// Returns a descriptor that keeps this process's second gates in place, also after its exit.
pub fn second_gate_socket() -> io::Result<OwnedFd> {
    RuleSet::of_this_namespace()?.lock().socket.duplicate()
}

/// Finds out whether the kernel has the flag, once. The trial leaves no table behind.
pub(super) fn has_owner_flag(rule_set: &mut RuleSet) -> io::Result<bool> {
    if let Some(known) = HAS_OWNER_FLAG.get() {
        return Ok(*known);
    }

    let name = format!("twgate_{}", rule_set.socket.number());
    let family = NetfilterProtoFamily::Inet;
    let deletion = NfTablesMessage::DeleteTable(nftables::named(&name));
    let has_flag = match rule_set.commit(vec![owned_table(family, &name), (family, deletion, 0)]) {
        Ok(()) => true,
        // Linux reports an unknown flag in either way, depending on its version.
        Err(error) if is_errno(&error, Errno::OPNOTSUPP) || is_errno(&error, Errno::INVAL) => false,
        Err(error) => return Err(error),
    };
    Ok(*HAS_OWNER_FLAG.get_or_init(|| has_flag))
}

/// The second gate of one address.
#[derive(Clone)]
pub(super) struct SecondGate {
    placement: Placement,
    tables: Arc<[Table]>,
}

impl SecondGate {
    /// Blocks the address, except during its windows. Returns `None` if the kernel lacks the flag.
    pub(super) fn add(address: IpAddr, rule_set: &mut RuleSet) -> io::Result<Option<Self>> {
        if !has_owner_flag(rule_set)? {
            return Ok(None);
        }

        // The socket's number is unique in the network namespace, unlike a process id.
        let version = if address.is_ipv4() { 4 } else { 6 };
        let name = format!("twgate{version}_{}", rule_set.socket.number());
        let gate = Self {
            placement: Placement::own(&name),
            tables: tables_of_held(address).into(),
        };

        if !rule_set.second_gates.contains(&name) {
            rule_set.commit(gate.for_each_table(|table| creation(table, &name)))?;
            rule_set.second_gates.insert(name);
        }

        rule_set.commit(gate.for_each_table(|table| vec![table.add_element(HELD_SET, None)]))?;
        Ok(Some(gate))
    }

    /// Returns the changes that open the gate for a window.
    pub(super) fn window(&self, timeout: Option<Duration>) -> Vec<Change> {
        self.for_each_table(|table| {
            let mut changes = deletion(table, UNBLOCKED_SET);
            changes.push(table.add_element(UNBLOCKED_SET, timeout));
            changes
        })
    }

    /// Takes the address out of the tables. It must have left its interface.
    pub(super) fn remove(&self, rule_set: &mut RuleSet) -> io::Result<()> {
        rule_set.commit(self.for_each_table(|table| {
            [deletion(table, UNBLOCKED_SET), deletion(table, HELD_SET)].concat()
        }))
    }

    fn for_each_table(&self, changes: impl Fn(&TableChanges<'_>) -> Vec<Change>) -> Vec<Change> {
        let placement = &self.placement;
        let of_table = |table| changes(&TableChanges { placement, table });
        self.tables.iter().flat_map(of_table).collect()
    }
}

/// Returns the change that creates an empty table with the flag.
fn owned_table(family: NetfilterProtoFamily, name: &str) -> Change {
    let mut table = nftables::named(name);
    let flags = TableAttribute::Flags(TableFlags::Owner);
    table.attributes.push(flags);
    let creation = NfTablesMessage::NewTable(table);
    (family, creation, NLM_F_CREATE | NLM_F_EXCL)
}

/// Returns the changes that create a table with empty sets.
fn creation(changes: &TableChanges<'_>, name: &str) -> Vec<Change> {
    let table = changes.table;
    let objects = [
        owned_table(table.family, name),
        changes.add_set(UNBLOCKED_SET, 1),
        changes.add_set(HELD_SET, 2),
    ];
    let chains = table.chains.iter().map(|chain| changes.add_chain(chain));
    let rules = table.rules.iter();
    let rules = rules.map(|rule| changes.add_rule(rule, nftables::comment(rule.name)));
    objects.into_iter().chain(chains).chain(rules).collect()
}

/// Returns the changes that take the address out of a set, whether or not it is there.
fn deletion(table: &TableChanges<'_>, set: &str) -> Vec<Change> {
    vec![table.add_element(set, None), table.delete_element(set)]
}
