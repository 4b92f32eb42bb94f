//! The dead-man switch: nftables tables that unblock an address for a short window at a time.
//!
//! Every change is a transaction. A transaction that unblocks an address names the rule set generation that
//! it expects. The kernel rejects it if another program has changed a rule since (`nft flush ruleset`, a
//! firewall restart). The rules are then verified, and the address is unblocked only if they are complete.

use super::leftover_tables::TABLE_PREFIX;
use super::nftables::{self, Batch, Change};
use super::rule_set::{Installation, Period, RuleSet};
use super::rules::{Chain, DEADLINE, HookPoint, Rule, Table, UNBLOCKED_SET, before, tables};
use super::socket::is_errno;
use super::{LIT_AT_MOST, locked};
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, DevHookNumber, Hook, HookNumber, InetHookNumber,
    ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute, SetElementAttribute,
    SetElementList, SetElementMessage, SetFlags, SetMessage, TableMessage,
};
use rustix::io::Errno;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// `include/uapi/linux/netfilter_arp.h`.
const NF_ARP_OUT: u32 = 1;
/// Ahead of other filters, so that they never see packets of a blocked address (`NF_IP_PRI_RAW`).
const PRIORITY: i32 = -300;
/// The families in which this program may have tables.
const FAMILIES: [NetfilterProtoFamily; 3] =
    [NetfilterProtoFamily::Inet, NetfilterProtoFamily::NetDev, NetfilterProtoFamily::ARP];
/// Number of attempts while other programs keep changing the rule set.
const TRIES: usize = 5;
/// A deadline is written this much early, in nanoseconds. The rule can then stay until the lease is renewed, although
/// each calculation of the deadline differs slightly.
const DEADLINE_MARGIN: u64 = 1_000_000;
/// Maximum number of addresses in one transaction, which must fit into the socket's send buffer.
const TRANSACTION_ADDRESSES_MAX: usize = 25;

/// Serializes the first installations, so that a late one cannot replace the tables of a held address.
static INSTALLING: Mutex<()> = Mutex::new(());

/// Why an address could not be unblocked.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnblockError {
    /// The blocking rules are incomplete, so the address must not be on the interface.
    #[error("the firewall rules that block the address are incomplete")]
    Unprotected,
    /// The kernel rejected the request.
    #[error("the kernel's packet filter: {0}")]
    Refused(#[from] io::Error),
}

/// The window for which an address is unblocked.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnblockWindow {
    /// Timeout on the kernel's monotonic clock, counted from the write; `None` for no timeout.
    pub(super) timeout: Option<Duration>,
    /// Deadline on the wall clock, in nanoseconds since 1970.
    pub(super) deadline: u64,
    /// An earlier deadline in the rules may stay if it is at least this one, because the timeout comes first.
    pub(super) deadline_min: u64,
}

/// Returns an address's window immediately before the write; `None` if the address must not be unblocked.
type WindowSource<'a> = &'a dyn Fn() -> Option<UnblockWindow>;

/// The tables of one address.
#[derive(Clone)]
pub(super) struct Firewall {
    name: String,
    address: IpAddr,
    interface: String,
    tables: Arc<[Table]>,
    /// The changes for a window of the usual length.
    usual_window: Batch,
    rule_set: Arc<Mutex<RuleSet>>,
    /// The period in which the rules were found complete.
    verified: Option<Period>,
}

impl Firewall {
    /// Creates the tables in the blocked state, replacing those of an earlier incarnation.
    ///
    /// Keeps the tables that this process has created, because replacing a hook waits for the kernel. They are verified
    /// before the address is unblocked.
    pub(super) fn establish(name: &str, address: IpAddr, interface: &str) -> io::Result<Self> {
        let (mut firewall, installing) = (Self::open(name, address, interface)?, locked(&INSTALLING));
        let installed = locked(&firewall.rule_set).installation(&firewall.name).cloned();
        match installed.filter(|it| it.address == address && it.interface == interface) {
            Some(installed) => {
                drop(installing);
                firewall.select_tables(installed.has_egress);
                firewall.block()?;
            }
            None => firewall.rebuild()?,
        }
        Ok(firewall)
    }

    /// Creates the tables in the blocked state, unless this process has created tables with this name.
    pub(super) fn install_once(name: &str, address: IpAddr, interface: &str) -> io::Result<()> {
        let (mut firewall, _installing) = (Self::open(name, address, interface)?, locked(&INSTALLING));
        let is_installed = locked(&firewall.rule_set).installation(&firewall.name).is_some();
        if is_installed { Ok(()) } else { firewall.rebuild() }
    }

    /// Opens a handle to any existing tables without changing them. It can only block.
    pub(super) fn open(name: &str, address: IpAddr, interface: &str) -> io::Result<Self> {
        Ok(Self {
            name: format!("{TABLE_PREFIX}{name}"),
            address,
            interface: interface.to_owned(),
            tables: tables(address, interface, true).into(),
            usual_window: Batch::default(),
            rule_set: RuleSet::of_this_namespace()?,
            verified: None,
        })
    }

    fn select_tables(&mut self, has_egress: bool) {
        self.tables = tables(self.address, &self.interface, has_egress).into();
        self.usual_window = self.element_changes(Some(LIT_AT_MOST));
    }

    /// Recreates the tables in the blocked state.
    pub(super) fn rebuild(&mut self) -> io::Result<()> {
        match self.make(true) {
            // The kernel is older than Linux 5.16, or built without the egress hook.
            Err(error) if is_errno(&error, Errno::OPNOTSUPP) || is_errno(&error, Errno::AFNOSUPPORT) => {
                self.make(false)?;
            }
            made => made?,
        }
        // The name may have been used for an address of the other family, or on another kernel.
        let unused = |family: &NetfilterProtoFamily| self.tables.iter().all(|table| table.family != *family);
        for family in FAMILIES.into_iter().filter(unused) {
            remove_table(&mut locked(&self.rule_set), family, &self.name)?;
        }
        self.remove_former_names()?;
        if self.verify()? {
            Ok(())
        } else {
            Err(io::Error::other(
                "the rules are missing right after their creation: check whether something else removes them",
            ))
        }
    }

    /// Deletes the tables of a floating IP that had this address under another name, because they would keep blocking it.
    /// The tables of this name must exist, so that the address is never without rules.
    fn remove_former_names(&self) -> io::Result<()> {
        let mut rule_set = locked(&self.rule_set);
        if rule_set.installation(&self.name).is_none() {
            return Ok(()); // the other name has just replaced this one
        }
        for name in rule_set.other_names(&self.name, self.address)? {
            FAMILIES.into_iter().try_for_each(|family| remove_table(&mut rule_set, family, &name))?;
            rule_set.forget(&name);
        }
        Ok(())
    }

    fn make(&mut self, has_egress: bool) -> io::Result<()> {
        self.select_tables(has_egress);
        let mut batch = Vec::new();
        for table in &*self.tables {
            // Create the table first, so that deleting it cannot fail.
            for fresh in [true, false] {
                batch.push((table.family, self.table(), NLM_F_CREATE));
                if fresh {
                    batch.push((table.family, NfTablesMessage::DeleteTable(self.named()), 0));
                }
            }
            batch.push((table.family, self.set(table), NLM_F_CREATE));
            for chain in &table.chains {
                batch.push((table.family, self.chain(chain), NLM_F_CREATE));
            }
            for rule in &table.rules {
                batch.push((table.family, self.rule(rule), NLM_F_CREATE | NLM_F_APPEND));
            }
        }
        let mut rule_set = locked(&self.rule_set);
        rule_set.commit(batch)?;
        let installation =
            Installation { address: self.address, interface: self.interface.clone(), has_egress };
        rule_set.record(&self.name, installation);
        Ok(())
    }

    /// Unblocks the address for the window that `moment` returns immediately before the write. Returns false
    /// if that is `None`.
    pub(super) fn unblock(
        &mut self,
        moment: impl Fn() -> Option<UnblockWindow>,
    ) -> Result<bool, UnblockError> {
        let shared = Arc::clone(&self.rule_set);
        for _ in 0..TRIES {
            let mut rule_set = locked(&shared);
            if self.verified == Some(rule_set.period()) {
                match write_windows(&mut rule_set, &[(self, &moment)]) {
                    Ok(unblocked) => return Ok(unblocked == [true]),
                    Err(error) if is_errno(&error, Errno::RESTART) => {}
                    // A table, set or chain is missing.
                    Err(error) if is_errno(&error, Errno::NOENT) => return Err(UnblockError::Unprotected),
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
    fn append_window(&self, window: UnblockWindow, rule_set: &mut RuleSet, batch: &mut Batch) -> u64 {
        match window.timeout {
            Some(LIT_AT_MOST) => batch.append(&self.usual_window),
            timeout => batch.append(&self.element_changes(timeout)),
        }
        let sufficient = window.deadline_min.saturating_sub(2 * DEADLINE_MARGIN)..=window.deadline;
        rule_set.deadlines.remove(&self.name).filter(|written| sufficient.contains(written)).unwrap_or_else(
            || {
                let deadline = window.deadline.saturating_sub(DEADLINE_MARGIN);
                let replace = |table| [self.no_deadline(table), self.deadline(table, deadline)];
                batch.append(&self.tables.iter().flat_map(replace).collect::<Vec<_>>().into());
                deadline
            },
        )
    }

    fn element_changes(&self, timeout: Option<Duration>) -> Batch {
        let replace = |table: &Table| {
            [self.no_elements(table), (table.family, self.element(table, timeout), NLM_F_CREATE)]
        };
        self.tables.iter().flat_map(replace).collect::<Vec<_>>().into()
    }

    /// Checks that the rules are complete, and records the period in which they were.
    pub(super) fn verify(&mut self) -> io::Result<bool> {
        // Read the generation before the rules, so that any later change causes a rejection.
        let period = locked(&self.rule_set).synchronize()?;
        self.verified = None;
        self.verified = self.is_complete()?.then_some(period);
        Ok(self.verified.is_some())
    }

    /// Blocks all traffic of the address. If the tables are missing, only removing the address blocks it.
    pub(super) fn block(&self) -> io::Result<()> {
        // The same transaction deletes this rule. It advances the generation if the address is already blocked.
        let passed = self.tables.first().map(|table| self.deadline(table, 0));
        let batch = passed.into_iter().chain(self.block_changes()).collect();
        let mut rule_set = locked(&self.rule_set);
        rule_set.deadlines.remove(&self.name);
        match rule_set.commit(batch) {
            // One table is missing; the others must still be blocked.
            Err(error) if is_errno(&error, Errno::NOENT) => {
                for message in self.block_changes() {
                    match nftables::commit(&mut rule_set.line, None, vec![message]) {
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
        (table.family, self.rule(&before(deadline)), NLM_F_CREATE | NLM_F_APPEND)
    }

    fn no_deadline(&self, table: &Table) -> Change {
        let chain = vec![RuleAttribute::Table(self.name.clone()), RuleAttribute::Chain(DEADLINE.to_owned())];
        (table.family, NfTablesMessage::DeleteRule(RuleMessage { attributes: chain }), 0)
    }

    fn no_elements(&self, table: &Table) -> Change {
        (
            table.family,
            NfTablesMessage::DeleteSetElement(SetElementMessage { attributes: self.set_named() }),
            0,
        )
    }

    fn block_changes(&self) -> Vec<Change> {
        self.tables.iter().flat_map(|table| [self.no_elements(table), self.no_deadline(table)]).collect()
    }

    /// Whether the rules also drop raw frames sent by programs.
    pub(super) fn blocks_raw_frames(&self) -> bool {
        self.address.is_ipv6() || self.tables.iter().any(|table| table.family == NetfilterProtoFamily::NetDev)
    }

    /// Whether the tables contain exactly the expected rules, in order.
    pub(super) fn is_complete(&self) -> io::Result<bool> {
        let line = &mut locked(&self.rule_set).line;
        for table in &*self.tables {
            let family = table.family;
            let mut wanted: Vec<_> =
                table.rules.iter().map(|rule| (rule.chain.to_owned(), self.comment(rule))).collect();
            wanted.sort_by(|one, other| one.0.cmp(&other.0)); // stable sort: keeps the order within a chain
            let mut found = match nftables::rules(line, family, &self.name) {
                Err(error) if is_errno(&error, Errno::NOENT) => return Ok(false),
                found => found?,
            };
            found.retain(|(chain, _)| chain != DEADLINE);
            found.sort_by(|one, other| one.0.cmp(&other.0));
            if found != wanted || nftables::is_dormant(line, family, &self.name)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A rule's name plus the address, so that rules for another address do not match.
    fn comment(&self, rule: &Rule) -> Vec<u8> {
        nftables::comment(&format!("{} {}", rule.name, self.address))
    }

    fn named(&self) -> TableMessage {
        nftables::named(&self.name)
    }

    fn table(&self) -> NfTablesMessage {
        NfTablesMessage::NewTable(self.named())
    }

    fn set_named(&self) -> Vec<SetElementList> {
        vec![SetElementList::Table(self.name.clone()), SetElementList::Set(UNBLOCKED_SET.to_owned())]
    }

    fn set(&self, table: &Table) -> NfTablesMessage {
        let length = u32::try_from(table.key.len()).unwrap_or_default();
        let attributes = vec![
            SetAttribute::Table(self.name.clone()),
            SetAttribute::Name(UNBLOCKED_SET.to_owned()),
            SetAttribute::Flags(SetFlags::Timeout),
            SetAttribute::KeyType(table.key_type),
            SetAttribute::KeyLen(length),
            SetAttribute::Id(1),
        ];
        NfTablesMessage::NewSet(SetMessage { attributes })
    }

    fn element(&self, table: &Table, timeout: Option<Duration>) -> NfTablesMessage {
        let mut element = vec![SetElementAttribute::Key(DataAttribute::Value(table.key.clone()))];
        element.extend(timeout.map(|timeout| {
            // A timeout of zero would mean no timeout.
            SetElementAttribute::Timeout(u64::try_from(timeout.as_millis()).unwrap_or_default().max(1))
        }));
        let mut attributes = self.set_named();
        attributes.push(SetElementList::Elements(vec![ListAttribute::Element(element)]));
        NfTablesMessage::NewSetElement(SetElementMessage { attributes })
    }

    fn chain(&self, chain: &Chain) -> NfTablesMessage {
        let mut attributes =
            vec![ChainAttribute::Table(self.name.clone()), ChainAttribute::Name(chain.name.to_owned())];
        if let Some(seen) = &chain.seen {
            let mut hook = match seen {
                HookPoint::Input => vec![Hook::Number(InetHookNumber::LocalIn.into())],
                HookPoint::Output => vec![Hook::Number(InetHookNumber::LocalOut.into())],
                HookPoint::ArpOutput => vec![Hook::Number(HookNumber::Other(NF_ARP_OUT))],
                HookPoint::Egress(interface) => {
                    vec![Hook::Number(DevHookNumber::Egress.into()), Hook::NetDeviceName(interface.clone())]
                }
            };
            hook.push(Hook::Priority(PRIORITY.cast_unsigned()));
            attributes.push(ChainAttribute::Hook(hook));
            attributes.push(ChainAttribute::Type("filter".to_owned()));
        }
        NfTablesMessage::NewChain(ChainMessage { attributes })
    }

    fn rule(&self, rule: &Rule) -> NfTablesMessage {
        let expressions = rule.expressions.iter().cloned().map(ListAttribute::from).collect();
        let attributes = vec![
            RuleAttribute::Table(self.name.clone()),
            RuleAttribute::Chain(rule.chain.to_owned()),
            RuleAttribute::Expressions(expressions),
            RuleAttribute::UserData(self.comment(rule)),
        ];
        NfTablesMessage::NewRule(RuleMessage { attributes })
    }
}

fn remove_table(rule_set: &mut RuleSet, family: NetfilterProtoFamily, name: &str) -> io::Result<()> {
    let delete = NfTablesMessage::DeleteTable(nftables::named(name));
    match nftables::commit(&mut rule_set.line, None, vec![(family, delete, 0)]) {
        Err(error) if !is_errno(&error, Errno::NOENT) => Err(error),
        _ => Ok(()),
    }
}

/// Unblocks several addresses with few transactions. Returns for each whether it was unblocked. [`Firewall::unblock`]
/// finds the cause of a failure.
pub(super) fn unblock_together(addresses: &[(&Firewall, WindowSource<'_>)]) -> Vec<bool> {
    let mut unblocked = Vec::new();
    for of_namespace in addresses.chunk_by(|one, other| Arc::ptr_eq(&one.0.rule_set, &other.0.rule_set)) {
        let mut rule_set = locked(&of_namespace[0].0.rule_set);
        for part in of_namespace.chunks(TRANSACTION_ADDRESSES_MAX) {
            unblocked.extend(write_windows(&mut rule_set, part).unwrap_or_else(|_| vec![false; part.len()]));
        }
    }
    unblocked
}

/// Unblocks in one transaction each address that has verified rules and a window. Returns for each whether it did.
fn write_windows(
    rule_set: &mut RuleSet,
    addresses: &[(&Firewall, WindowSource<'_>)],
) -> io::Result<Vec<bool>> {
    let (mut batch, mut deadlines, mut unblocked) = (Batch::default(), Vec::new(), Vec::new());
    for (firewall, window) in addresses {
        let window = (firewall.verified == Some(rule_set.period())).then(window).flatten();
        unblocked.push(window.is_some());
        if let Some(window) = window {
            deadlines.push((firewall.name.clone(), firewall.append_window(window, rule_set, &mut batch)));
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
