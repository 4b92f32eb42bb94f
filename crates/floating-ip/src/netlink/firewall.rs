//! The dead-man switch: nftables tables that unblock an address for a short window at a time.
//!
//! Every change is a transaction. A transaction that unblocks an address names the rule set generation that
//! it expects. The kernel rejects it if any rule has changed since (`nft flush ruleset`, a firewall restart).
//! The rules are then verified, and the address is unblocked only if they are complete.

use super::nftables::{self, Change, message};
use super::rules::{Chain, DEADLINE, HookPoint, Rule, Table, UNBLOCKED_SET, before, tables};
use super::socket::{NetlinkSocket, is_errno};
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, DevHookNumber, GenAttribute, GenMessage, Hook, HookNumber,
    InetHookNumber, ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute,
    SetElementAttribute, SetElementList, SetElementMessage, SetFlags, SetMessage, TableMessage,
};
use netlink_packet_netfilter::{NetfilterMessageInner, NetfilterProtoFamily};
use netlink_sys::protocols::NETLINK_NETFILTER;
use rustix::io::Errno;
use std::io;
use std::net::IpAddr;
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
}

/// The tables of one address.
pub(super) struct Firewall {
    line: NetlinkSocket,
    name: String,
    address: IpAddr,
    interface: String,
    tables: Vec<Table>,
    /// The rule set generation at which the rules were last verified.
    generation: u32,
}

impl Firewall {
    /// Creates the tables in the blocked state, replacing those of an earlier incarnation.
    pub(super) fn establish(name: &str, address: IpAddr, interface: &str) -> io::Result<Self> {
        let mut firewall = Self::open(name, address, interface)?;
        firewall.rebuild()?;
        Ok(firewall)
    }

    /// Opens a handle to any existing tables without changing them.
    pub(super) fn open(name: &str, address: IpAddr, interface: &str) -> io::Result<Self> {
        Ok(Self {
            line: NetlinkSocket::open(NETLINK_NETFILTER)?,
            name: format!("twinsite-{name}"),
            address,
            interface: interface.to_owned(),
            tables: tables(address, interface, true),
            generation: 0,
        })
    }

    /// Recreates the tables in the blocked state.
    pub(super) fn rebuild(&mut self) -> io::Result<()> {
        self.tables = tables(self.address, &self.interface, true);
        match self.make() {
            // The kernel is older than Linux 5.16, or built without the egress hook.
            Err(error) if is_errno(&error, Errno::OPNOTSUPP) || is_errno(&error, Errno::AFNOSUPPORT) => {
                self.tables = tables(self.address, &self.interface, false);
                self.make()?;
            }
            made => made?,
        }
        // The name may have been used for an address of the other family, or on another kernel.
        let unused = |family: &NetfilterProtoFamily| self.tables.iter().all(|table| table.family != *family);
        for family in FAMILIES.into_iter().filter(unused).collect::<Vec<_>>() {
            self.remove_table(family)?;
        }
        self.generation = self.read_generation()?;
        if self.is_complete()? {
            Ok(())
        } else {
            Err(io::Error::other(
                "the rules are missing right after their creation: check whether something else removes them",
            ))
        }
    }

    fn make(&mut self) -> io::Result<()> {
        let mut batch = Vec::new();
        for table in &self.tables {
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
        self.commit(None, batch)
    }

    /// Unblocks the address for the window that `moment` returns immediately before the write. Returns false
    /// if that is `None`.
    pub(super) fn unblock(
        &mut self,
        moment: impl Fn() -> Option<UnblockWindow>,
    ) -> Result<bool, UnblockError> {
        for _ in 0..TRIES {
            let mut batch = self.block_changes();
            let Some(UnblockWindow { timeout, deadline }) = moment() else { return Ok(false) };
            for table in &self.tables {
                batch.push((table.family, self.element(table, timeout), NLM_F_CREATE));
                batch.push((table.family, self.rule(&before(deadline)), NLM_F_CREATE | NLM_F_APPEND));
            }
            match self.commit(Some(self.generation), batch) {
                Ok(()) => {
                    self.generation = next_generation(self.generation);
                    return Ok(true);
                }
                Err(error) if is_errno(&error, Errno::RESTART) => {}
                // A table, set or chain is missing.
                Err(error) if is_errno(&error, Errno::NOENT) => return Err(UnblockError::Unprotected),
                Err(error) => return Err(error.into()),
            }
            // Read the generation before the rules, so that any later change causes another rejection.
            self.generation = self.read_generation()?;
            if !self.is_complete()? {
                return Err(UnblockError::Unprotected);
            }
        }
        Err(io::Error::from(Errno::RESTART).into())
    }

    /// Blocks all traffic of the address. If the tables are missing, only removing the address blocks it.
    pub(super) fn block(&mut self) -> io::Result<()> {
        let batch = self.block_changes();
        match self.commit(None, batch) {
            Ok(()) => {
                // The next unblock detects changes by other programs.
                self.generation = next_generation(self.generation);
                Ok(())
            }
            // One table is missing; the others must still be blocked.
            Err(error) if is_errno(&error, Errno::NOENT) => {
                for message in self.block_changes() {
                    match self.commit(None, vec![message]) {
                        Err(error) if !is_errno(&error, Errno::NOENT) => return Err(error),
                        _ => {}
                    }
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn block_changes(&self) -> Vec<Change> {
        let darkness = self.tables.iter().flat_map(|table| {
            let all = SetElementMessage { attributes: self.set_named() };
            let rules =
                vec![RuleAttribute::Table(self.name.clone()), RuleAttribute::Chain(DEADLINE.to_owned())];
            let rules = RuleMessage { attributes: rules };
            [
                (table.family, NfTablesMessage::DeleteSetElement(all), 0),
                (table.family, NfTablesMessage::DeleteRule(rules), 0),
            ]
        });
        darkness.collect()
    }

    /// Whether the rules also drop raw frames sent by programs.
    pub(super) fn blocks_raw_frames(&self) -> bool {
        self.address.is_ipv6() || self.tables.iter().any(|table| table.family == NetfilterProtoFamily::NetDev)
    }

    fn remove_table(&mut self, family: NetfilterProtoFamily) -> io::Result<()> {
        let delete = NfTablesMessage::DeleteTable(self.named());
        match self.commit(None, vec![(family, delete, 0)]) {
            Err(error) if !is_errno(&error, Errno::NOENT) => Err(error),
            _ => Ok(()),
        }
    }

    /// Whether the tables contain exactly the expected rules, in order.
    pub(super) fn is_complete(&mut self) -> io::Result<bool> {
        for at in 0..self.tables.len() {
            let table = &self.tables[at];
            let family = table.family;
            let mut wanted: Vec<_> =
                table.rules.iter().map(|rule| (rule.chain.to_owned(), self.comment(rule))).collect();
            wanted.sort_by(|one, other| one.0.cmp(&other.0)); // stable sort: keeps the order within a chain
            let mut found = match nftables::rules(&mut self.line, family, &self.name) {
                Err(error) if is_errno(&error, Errno::NOENT) => return Ok(false),
                found => found?,
            };
            found.retain(|(chain, _)| chain != DEADLINE);
            found.sort_by(|one, other| one.0.cmp(&other.0));
            if found != wanted || nftables::is_dormant(&mut self.line, family, &self.name)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn read_generation(&mut self) -> io::Result<u32> {
        let question = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
        let answers = self.line.get(message(NetfilterProtoFamily::Unspec, question))?;
        let attributes = answers.into_iter().flat_map(|answer| match answer.inner {
            NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(generation)) => generation.attributes,
            _ => Vec::new(),
        });
        let mut generations = attributes.filter_map(|attribute| match attribute {
            GenAttribute::Id(id) => Some(id),
            _ => None,
        });
        generations
            .next()
            .ok_or_else(|| io::Error::other("the kernel reported no generation for its rule set"))
    }

    fn commit(&mut self, generation: Option<u32>, changes: Vec<Change>) -> io::Result<()> {
        nftables::commit(&mut self.line, generation, changes)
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

/// The kernel counts from one, and skips zero when it wraps.
fn next_generation(generation: u32) -> u32 {
    generation.checked_add(1).unwrap_or(1)
}

#[cfg(test)]
mod tests;
