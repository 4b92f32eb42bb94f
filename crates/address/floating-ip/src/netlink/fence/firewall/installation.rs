//! Creates the tables of an address, verifies them, and removes the tables that they replace.
//!
//! On a host with many addresses, sharing tables limits the number of base chains that every packet
//! passes.

use super::Firewall;
use super::removal::note_installation;
use crate::netlink::fence::placement::Placement;
use crate::netlink::fence::rule_label::RuleLabel;
use crate::netlink::fence::rule_set::{Installation, RuleSet};
use crate::netlink::fence::rules::{Chain, DEADLINE, Table, UNBLOCKED_SET, is_base_chain};
use crate::netlink::kernel::nftables::{self, Change};
use crate::netlink::kernel::socket::is_errno;
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{NfTablesMessage, RuleAttribute, RuleMessage};
use rustix::io::Errno;
use std::io;
use std::net::IpAddr;

/// The families in which this program may have tables.
pub(super) const FAMILIES: [NetfilterProtoFamily; 3] = [
    NetfilterProtoFamily::Inet,
    NetfilterProtoFamily::NetDev,
    NetfilterProtoFamily::ARP,
];

impl Firewall {
    /// Recreates the rules in the blocked state.
    pub(in crate::netlink) fn rebuild(&mut self) -> io::Result<()> {
        match self.create_rules(true) {
            // The kernel is older than Linux 5.16, or built without the egress hook.
            Err(error)
                if is_errno(&error, Errno::OPNOTSUPP) || is_errno(&error, Errno::AFNOSUPPORT) =>
            {
                self.create_rules(false)?;
            }
            created => created?,
        }

        if self.verify()? {
            Ok(())
        } else {
            Err(io::Error::other(
                "the rules are missing right after their creation: check whether another \
                 program removes them",
            ))
        }
    }

    /// Writes this address's rules in one transaction, in the blocked state, and then removes the
    /// rules that they replace. The address joins an intact shared table; any other table is
    /// recreated.
    ///
    /// `has_egress` adds a table for an IPv4 address, which also blocks ARP from packet sockets.
    fn create_rules(&mut self, has_egress: bool) -> io::Result<()> {
        // This sets `self.tables` to the wanted rules, and does not touch the kernel.
        self.select_tables(has_egress);
        let mut rule_set = self.rule_set.lock();

        // `remove_replaced` needs the tables of earlier processes. Only the first call lists them,
        // so the list contains no table of this process.
        rule_set.read_leftovers()?;

        let mut batch = Vec::new();
        for table in &*self.tables {
            match self.intact_shared_table(&mut rule_set, table)? {
                Some(rules) => batch.extend(self.join_table(table, &rules)),
                None => {
                    batch.extend(self.replace_table(table));
                    if self.placement.is_shared() {
                        // The other addresses of this table lose their rules. A new period makes
                        // each address verify its rules before it is unblocked again.
                        rule_set.begin_period();
                    }
                }
            }
            batch.extend(table.rules.iter().map(|rule| self.rule(table, rule)));
        }

        rule_set.commit(batch)?;
        // The node consults this note to remove the rules of an address that it no longer manages.
        note_installation(&self.name, self.address);

        rule_set.deadlines.remove(&self.key);
        // The record lets a later `Firewall` for this address reuse the tables.
        let interface = self.interface.clone();
        let is_shared = self.placement.is_shared();
        rule_set.record(
            &self.name,
            Installation {
                address: self.address,
                interface,
                has_egress,
                is_shared,
            },
        );
        self.remove_replaced(&mut rule_set)
    }

    /// Returns the rules of a shared table, if it is active and its base chains contain only rules
    /// of floating IPs.
    fn intact_shared_table(
        &self,
        rule_set: &mut RuleSet,
        table: &Table,
    ) -> io::Result<Option<Vec<RuleLabel>>> {
        let name = self.placement.table(table.family);
        if !self.placement.is_shared()
            || nftables::is_dormant(&mut rule_set.socket, table.family, name)?
        {
            return Ok(None);
        }

        let rules = nftables::labels(&mut rule_set.socket, table.family, name)?;
        let is_intact = |chain: &Chain| {
            let mut of_chain = rules
                .iter()
                .filter(|rule| rule.chain == chain.name)
                .peekable();
            of_chain.peek().is_some() && of_chain.all(|rule| rule.gated_address().is_some())
        };
        Ok(table
            .chains
            .iter()
            .filter(|chain| chain.hook_point.is_some())
            .all(is_intact)
            .then_some(rules))
    }

    /// Returns the changes for a new table with an empty set and empty chains.
    fn replace_table(&self, table: &Table) -> Vec<Change> {
        let name = || nftables::named(self.placement.table(table.family));
        let create = || {
            (
                table.family,
                NfTablesMessage::NewTable(name()),
                NLM_F_CREATE,
            )
        };

        // Create the table first, so that deleting it cannot fail.
        let delete = (table.family, NfTablesMessage::DeleteTable(name()), 0);
        let changes = self.changes(table);
        let chains = table.chains.iter().map(|chain| changes.add_chain(chain));
        [
            create(),
            delete,
            create(),
            changes.add_set(UNBLOCKED_SET, 1),
        ]
        .into_iter()
        .chain(chains)
        .collect()
    }

    /// Returns the changes for an empty set and empty chains in a shared table. They keep the other
    /// addresses.
    fn join_table(&self, table: &Table, rules: &[RuleLabel]) -> Vec<Change> {
        let mut changes = leave_base_chains(table.family, rules, self.address);
        let shared = self.changes(table);
        changes.extend([
            shared.add_set(UNBLOCKED_SET, 1),
            shared.flush_set(UNBLOCKED_SET),
        ]);
        for chain in table
            .chains
            .iter()
            .filter(|chain| chain.hook_point.is_none())
        {
            changes.extend([shared.add_chain(chain), shared.flush_chain(chain.name)]);
        }
        changes
    }

    /// Removes the rules that the address had under another name or in another place, because they
    /// would keep blocking it. The new rules exist already, so the address is never without rules.
    fn remove_replaced(&self, rule_set: &mut RuleSet) -> io::Result<()> {
        if !self.placement.is_shared() {
            let shared = Placement::shared(self.address, &self.interface);
            for family in FAMILIES {
                let rules = nftables::labels(&mut rule_set.socket, family, shared.table(family))?;
                nftables::commit(
                    &mut rule_set.socket,
                    None,
                    leave_base_chains(family, &rules, self.address),
                )?;
                // The name may have been used for an address of the other family, or on another
                // kernel.
                if self.tables.iter().all(|table| table.family != family) {
                    remove_table(rule_set, family, &self.name)?;
                }
            }
        }

        for name in rule_set.replaced_tables(&self.name, self.address) {
            FAMILIES
                .into_iter()
                .try_for_each(|family| remove_table(rule_set, family, &name))?;
            rule_set.forget(&name);
        }

        Ok(())
    }

    /// Whether the kernel has a set of this address, and thus rules that can be unblocked.
    pub(super) fn exists(&self) -> io::Result<bool> {
        let socket = &mut self.rule_set.lock().socket;
        let set = self.placement.object(UNBLOCKED_SET);
        for table in &*self.tables {
            if nftables::has_set(
                socket,
                table.family,
                self.placement.table(table.family),
                &set,
            )? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the tables contain exactly the expected rules, in order, apart from the rules of
    /// other addresses.
    pub(in crate::netlink) fn is_complete(&self) -> io::Result<bool> {
        let socket = &mut self.rule_set.lock().socket;
        let deadline = self.placement.object(DEADLINE);
        let is_of_another = |rule: &RuleLabel| {
            if is_base_chain(&rule.chain) {
                self.placement.is_shared()
                    && rule
                        .gated_address()
                        .is_some_and(|other| other != self.address)
            } else {
                !self.placement.owns_chain(&rule.chain)
            }
        };

        for table in &*self.tables {
            let family = table.family;
            let name = self.placement.table(table.family);
            let mut wanted: Vec<_> = table
                .rules
                .iter()
                .map(|rule| (self.placement.object(rule.chain), self.comment(rule)))
                .collect();

            // The sort is stable, so it keeps the order within a chain.
            wanted.sort_by(|one, other| one.0.cmp(&other.0));
            let found = nftables::labels(socket, family, name)?.into_iter();
            let found = found.filter(|rule| rule.chain != deadline && !is_of_another(rule));
            let mut found: Vec<_> = found.map(|rule| (rule.chain, rule.comment)).collect();
            found.sort_by(|one, other| one.0.cmp(&other.0));
            if found != wanted || nftables::is_dormant(socket, family, name)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the changes that delete an address's rules from the base chains of a shared table.
pub(super) fn leave_base_chains(
    family: NetfilterProtoFamily,
    rules: &[RuleLabel],
    address: IpAddr,
) -> Vec<Change> {
    let delete = |rule: &RuleLabel| {
        let attributes = vec![
            RuleAttribute::Table(rule.table.clone()),
            RuleAttribute::Chain(rule.chain.clone()),
            RuleAttribute::Handle(rule.handle),
        ];
        (
            family,
            NfTablesMessage::DeleteRule(RuleMessage { attributes }),
            0,
        )
    };

    rules
        .iter()
        .filter(|rule| rule.gated_address() == Some(address))
        .map(delete)
        .collect()
}

fn remove_table(
    rule_set: &mut RuleSet,
    family: NetfilterProtoFamily,
    name: &str,
) -> io::Result<()> {
    let delete = NfTablesMessage::DeleteTable(nftables::named(name));
    match nftables::commit(&mut rule_set.socket, None, vec![(family, delete, 0)]) {
        Err(error) if !is_errno(&error, Errno::NOENT) => Err(error),
        _ => Ok(()),
    }
}
