//! A second gate for each held address, in tables that no other program can change.
//!
//! The tables have `flags owner` (Linux 5.13). `nft flush ruleset` skips them, so they still block
//! the address of a frozen holder. They end with their process, so they cannot replace the tables
//! of `firewall.rs`, which also block the address of a dead one.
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
use netlink_packet_netfilter::nftables::{NfTablesMessage, TableAttribute, TableFlags};
use rustix::io::Errno;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The second gate of one address.
#[derive(Clone)]
pub(super) struct SecondGate {
    placement: Placement,
    tables: Arc<[Table]>,
}

impl SecondGate {
    /// Blocks the address, except during its windows. Returns `None` if the kernel lacks the flag.
    pub(super) fn add(address: IpAddr, rule_set: &mut RuleSet) -> io::Result<Option<Self>> {
        // The socket's number is unique in the network namespace, unlike a process id.
        let version = if address.is_ipv4() { 4 } else { 6 };
        let name = format!("twgate{version}_{}", rule_set.socket.number());
        let gate = Self {
            placement: Placement::own(&name),
            tables: tables_of_held(address).into(),
        };

        if !rule_set.second_gates.contains(&name) {
            match rule_set.commit(gate.for_each_table(|table| creation(table, &name))) {
                // Linux reports an unknown flag in either way, depending on its version.
                Err(error) if is_errno(&error, Errno::OPNOTSUPP) => return Ok(None),
                Err(error) if is_errno(&error, Errno::INVAL) => return Ok(None),
                created => created?,
            }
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

/// Returns the changes that create a table with empty sets.
fn creation(changes: &TableChanges<'_>, name: &str) -> Vec<Change> {
    let table = changes.table;
    let mut owned = nftables::named(name);
    let flags = TableAttribute::Flags(TableFlags::Owner);
    owned.attributes.push(flags);
    let owned = NfTablesMessage::NewTable(owned);

    let objects = [
        (table.family, owned, NLM_F_CREATE | NLM_F_EXCL),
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
