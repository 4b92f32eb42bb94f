//! The dead-man switch: nftables tables that unblock an address for a short window at a time.
//!
//! Every change is a transaction. A transaction that unblocks an address names the rule set
//! generation that it expects. The kernel rejects it if another program has changed a rule since
//! (`nft flush ruleset`, a firewall restart). The rules are then verified, and the address is
//! unblocked only if they are complete.

mod installation;
mod removal;

pub use removal::{installed_rules, remove_rules};

use super::changes::TableChanges;
use super::layers::UnblockWindow;
use super::placement::{OWN_PREFIX, Placement};
use super::rule_set::{Period, RuleSet};
use super::rules::{DEADLINE, Rule, Table, UNBLOCKED_SET, before, tables};
use super::second_gate::SecondGate;
use crate::netlink::UNBLOCK_WINDOW_MAX;
use crate::netlink::kernel::nftables::{self, Batch, Change};
use crate::netlink::kernel::socket::is_errno;
use netlink_packet_netfilter::NetfilterProtoFamily;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Number of attempts while other programs keep changing the rule set.
const ATTEMPTS_MAX: usize = 5;
/// A deadline is written this much early, in nanoseconds. The rule can then stay until the lease is
/// renewed, although each calculation of the deadline differs slightly.
const DEADLINE_MARGIN: u64 = 1_000_000;
/// Maximum number of addresses in one transaction, which must fit into the socket's send buffer.
const TRANSACTION_ADDRESSES_MAX: usize = 25;

/// Serializes the first installations, so that a late one cannot replace the tables of a held
/// address.
static INSTALLING: Mutex<()> = Mutex::new(());

/// Why an address could not be unblocked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnblockError {
    /// The blocking rules are incomplete, so the address must not be on the interface.
    #[error("the firewall rules that block the address are incomplete")]
    Unprotected,
    /// The kernel rejected the request.
    #[error("the kernel's packet filter: {0}")]
    Refused(#[from] io::Error),
}

/// Returns an address's window immediately before the write; `None` if the address must not be
/// unblocked.
type WindowSource<'a> = &'a dyn Fn() -> Option<UnblockWindow>;

/// The rules of one address.
#[derive(Clone)]
pub(crate) struct Firewall {
    /// Name of the own tables, also if the address has none.
    name: String,
    placement: Placement,
    /// [`Placement::key`].
    key: String,
    address: IpAddr,
    interface: String,
    tables: Arc<[Table]>,
    /// Present while the address may be on its interface, if the kernel supports it.
    second_gate: Option<SecondGate>,
    /// The changes for a window of the usual length.
    usual_window: Batch,
    rule_set: Arc<Mutex<RuleSet>>,
    /// The period in which the rules were found complete.
    verified: Option<Period>,
}

impl Firewall {
    /// Creates the tables in the blocked state, replacing those of an earlier incarnation.
    ///
    /// Keeps the tables that this process has created, because replacing a hook waits for the
    /// kernel. They are verified before the address is unblocked.
    pub(crate) fn establish(name: &str, address: IpAddr, interface: &str) -> io::Result<Self> {
        let mut firewall = Self::open(name, address, interface)?;
        let installing = INSTALLING.lock();
        let installed = firewall
            .rule_set
            .lock()
            .installation(&firewall.name)
            .cloned();

        match installed.filter(|it| it.address == address && it.interface == interface) {
            Some(installed) => {
                drop(installing);
                if installed.is_shared {
                    firewall.share_tables();
                }
                firewall.select_tables(installed.has_egress);
                firewall.block()?;
            }
            None => firewall.install()?,
        }
        Ok(firewall)
    }

    /// Creates the rules in the blocked state, unless this process has created rules with this
    /// name.
    pub(crate) fn install_once(name: &str, address: IpAddr, interface: &str) -> io::Result<()> {
        let mut firewall = Self::open(name, address, interface)?;
        let _installing = INSTALLING.lock();
        let is_due = firewall
            .rule_set
            .lock()
            .installation(&firewall.name)
            .is_none();
        if is_due { firewall.install() } else { Ok(()) }
    }

    /// Chooses own or shared tables, and creates the rules. A name that has own tables keeps them.
    fn install(&mut self) -> io::Result<()> {
        let rule_set = self.rule_set.lock();
        let has_own = rule_set
            .installation(&self.name)
            .is_some_and(|it| !it.is_shared);
        let is_shared = !has_own && !rule_set.has_room_for_own_tables();
        drop(rule_set);
        if is_shared {
            self.share_tables();
        }
        self.rebuild()
    }

    /// Blocks an address that another process has held, in own and in shared tables.
    pub(crate) fn block_existing(name: &str, address: IpAddr, interface: &str) -> io::Result<()> {
        let own = Self::open(name, address, interface)?;
        let mut shared = own.clone();
        shared.share_tables();

        // A transaction on a missing table would wait for the kernel.
        let block = |firewall: &Self| {
            if firewall.exists()? {
                firewall.block()
            } else {
                Ok(())
            }
        };
        block(&own).and(block(&shared))
    }

    fn open(name: &str, address: IpAddr, interface: &str) -> io::Result<Self> {
        let name = format!("{OWN_PREFIX}{name}");
        let placement = Placement::own(&name);
        Ok(Self {
            name,
            key: placement.key(),
            placement,
            address,
            interface: interface.to_owned(),
            tables: tables(address, interface, true).into(),
            second_gate: None,
            usual_window: Batch::default(),
            rule_set: RuleSet::of_this_namespace()?,
            verified: None,
        })
    }

    fn share_tables(&mut self) {
        self.placement = Placement::shared(self.address, &self.interface);
        self.key = self.placement.key();
    }

    fn select_tables(&mut self, has_egress: bool) {
        self.tables = tables(self.address, &self.interface, has_egress).into();
        self.usual_window = self.element_changes(Some(UNBLOCK_WINDOW_MAX));
    }

    /// Unblocks the address for the window that `next_window` returns immediately before the write.
    /// Returns false if that is `None`.
    pub(crate) fn unblock(
        &mut self,
        next_window: impl Fn() -> Option<UnblockWindow>,
    ) -> Result<bool, UnblockError> {
        let shared = Arc::clone(&self.rule_set);
        for _ in 0..ATTEMPTS_MAX {
            let mut rule_set = shared.lock();
            if self.verified == Some(rule_set.period()) {
                match write_windows(&mut rule_set, &[(self, &next_window)]) {
                    Ok(unblocked) => return Ok(unblocked == [true]),
                    // Another program has changed a rule, so the rules need a new verification.
                    Err(error) if is_errno(&error, Errno::RESTART) => {}
                    // A table, set or chain is missing.
                    Err(error) if is_errno(&error, Errno::NOENT) => {
                        return Err(UnblockError::Unprotected);
                    }
                    Err(error) => return Err(error.into()),
                }
            }

            drop(rule_set);
            if !self.verify()? {
                return Err(UnblockError::Unprotected);
            }
        }
        Err(io::Error::from(Errno::RESTART).into())
    }

    /// Appends the changes for a window. Returns the deadline that the rules have after the commit.
    fn append_window(
        &self,
        window: UnblockWindow,
        rule_set: &mut RuleSet,
        batch: &mut Batch,
    ) -> u64 {
        match window.timeout {
            Some(UNBLOCK_WINDOW_MAX) => batch.append(&self.usual_window),
            timeout => batch.append(&self.element_changes(timeout)),
        }

        let sufficient = window.deadline_min.saturating_sub(2 * DEADLINE_MARGIN)..=window.deadline;
        let written = rule_set.deadlines.remove(&self.key);
        if let Some(written) = written
            && sufficient.contains(&written)
        {
            return written;
        }

        let deadline = window.deadline.saturating_sub(DEADLINE_MARGIN);
        let replace = |table| {
            [
                self.changes(table).flush_chain(DEADLINE),
                self.deadline(table, deadline),
            ]
        };
        let changes: Vec<_> = self.tables.iter().flat_map(replace).collect();
        batch.append(&changes.into());
        deadline
    }

    fn element_changes(&self, timeout: Option<Duration>) -> Batch {
        let replace = |table| {
            let table = self.changes(table);
            [
                table.flush_set(UNBLOCKED_SET),
                table.add_element(UNBLOCKED_SET, timeout),
            ]
        };
        let first = self.tables.iter().flat_map(replace);
        let second = self.second_gate.iter().flat_map(|it| it.window(timeout));
        first.chain(second).collect::<Vec<_>>().into()
    }

    /// Adds the gate that outlasts a flush of the rules. Call it before the address is put on its
    /// interface. It does nothing if the kernel is too old.
    pub(crate) fn add_second_gate(&mut self) -> io::Result<()> {
        if self.second_gate.is_none() {
            self.second_gate = SecondGate::add(self.address, &mut self.rule_set.lock())?;
            self.usual_window = self.element_changes(Some(UNBLOCK_WINDOW_MAX));
        }
        Ok(())
    }

    /// Removes that gate, which would block the address for another process too. Call it when the
    /// address has left its interface.
    pub(crate) fn remove_second_gate(&mut self) -> io::Result<()> {
        if let Some(gate) = &self.second_gate {
            gate.remove(&mut self.rule_set.lock())?;
            self.second_gate = None;
            self.usual_window = self.element_changes(Some(UNBLOCK_WINDOW_MAX));
        }
        Ok(())
    }

    /// Checks that the rules are complete, and records the period in which they were.
    pub(crate) fn verify(&mut self) -> io::Result<bool> {
        // Read the generation before the rules, so that any later change causes a rejection.
        let period = self.rule_set.lock().synchronize()?;

        // An error in the check must leave the rules unverified.
        self.verified = None;
        self.verified = self.is_complete()?.then_some(period);
        Ok(self.verified.is_some())
    }

    /// Blocks all traffic of the address. If the tables are missing, only removing the address
    /// blocks it.
    pub(crate) fn block(&self) -> io::Result<()> {
        // The same transaction deletes this rule. It advances the generation if the address is
        // already blocked.
        let passed = self.tables.first().map(|table| self.deadline(table, 0));
        let batch = passed.into_iter().chain(self.block_changes()).collect();
        let mut rule_set = self.rule_set.lock();
        rule_set.deadlines.remove(&self.key);

        match rule_set.commit(batch) {
            // One table is missing; the others must still be blocked.
            Err(error) if is_errno(&error, Errno::NOENT) => {
                for message in self.block_changes() {
                    match nftables::commit(&mut rule_set.socket, None, vec![message]) {
                        Err(error) if !is_errno(&error, Errno::NOENT) => return Err(error),
                        _ => {}
                    }
                }
                Ok(())
            }
            blocked => blocked,
        }
    }

    fn deadline(&self, table: &Table, deadline: u64) -> Change {
        self.rule(table, &before(deadline))
    }

    fn block_changes(&self) -> Vec<Change> {
        self.tables
            .iter()
            .map(|table| self.changes(table))
            .flat_map(|table| [table.flush_set(UNBLOCKED_SET), table.flush_chain(DEADLINE)])
            .collect()
    }

    /// Whether the rules also drop raw frames sent by programs.
    pub(crate) fn blocks_raw_frames(&self) -> bool {
        self.address.is_ipv6()
            || self
                .tables
                .iter()
                .any(|table| table.family == NetfilterProtoFamily::NetDev)
    }

    /// A rule's name plus the address, so that rules for another address do not match.
    fn comment(&self, rule: &Rule) -> Vec<u8> {
        nftables::comment(&format!("{} {}", rule.name, self.address))
    }

    fn rule(&self, table: &Table, rule: &Rule) -> Change {
        self.changes(table).add_rule(rule, self.comment(rule))
    }

    const fn changes<'a>(&'a self, table: &'a Table) -> TableChanges<'a> {
        TableChanges {
            placement: &self.placement,
            table,
        }
    }
}

/// Unblocks several addresses with few transactions. Returns for each whether it was unblocked.
/// [`Firewall::unblock`] finds the cause of a failure.
pub(crate) fn unblock_together(addresses: &[(&Firewall, WindowSource<'_>)]) -> Vec<bool> {
    let mut unblocked = Vec::new();
    for of_namespace in
        addresses.chunk_by(|one, other| Arc::ptr_eq(&one.0.rule_set, &other.0.rule_set))
    {
        let mut rule_set = of_namespace[0].0.rule_set.lock();
        for part in of_namespace.chunks(TRANSACTION_ADDRESSES_MAX) {
            unblocked.extend(
                write_windows(&mut rule_set, part).unwrap_or_else(|_| vec![false; part.len()]),
            );
        }
    }
    unblocked
}

/// Unblocks in one transaction each address that has verified rules and a window. Returns for each
/// whether it did.
fn write_windows(
    rule_set: &mut RuleSet,
    addresses: &[(&Firewall, WindowSource<'_>)],
) -> io::Result<Vec<bool>> {
    let mut batch = Batch::default();
    let mut deadlines = Vec::new();
    let mut unblocked = Vec::new();
    for (firewall, window) in addresses {
        let is_verified = firewall.verified == Some(rule_set.period());
        let window = if is_verified { window() } else { None };
        unblocked.push(window.is_some());
        if let Some(window) = window {
            let deadline = firewall.append_window(window, rule_set, &mut batch);
            deadlines.push((firewall.key.clone(), deadline));
        }
    }

    // An empty transaction would keep the kernel's generation.
    if !deadlines.is_empty() {
        rule_set.commit_if_unchanged(batch)?;
        rule_set.deadlines.extend(deadlines);
    }
    Ok(unblocked)
}

#[cfg(test)]
mod tests;
