//! Tells this process's changes of the kernel's rule set from those of other programs.
//!
//! The kernel has one generation number for all rules of a network namespace, and every transaction advances
//! it. The addresses therefore share the expected number. Otherwise each transaction would make all other
//! addresses verify their rules.

use super::nftables::{self, Batch, Change, message};
use super::socket::{NetlinkSocket, network_namespace};
use super::{leftover_tables, locked};
use netlink_packet_netfilter::nftables::{GenAttribute, GenMessage, NfTablesMessage};
use netlink_packet_netfilter::{NetfilterMessageInner, NetfilterProtoFamily};
use netlink_sys::protocols::NETLINK_NETFILTER;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

/// The rule sets, by network namespace.
static RULE_SETS: Mutex<BTreeMap<u64, Arc<Mutex<RuleSet>>>> = Mutex::new(BTreeMap::new());

/// A period in which only this process has changed the rule set. Verified rules stay complete during it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Period(u64);

/// The tables of one address, as this process created them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Installation {
    pub(super) address: IpAddr,
    pub(super) interface: String,
    /// Whether the kernel has the egress hook.
    pub(super) has_egress: bool,
}

/// This process's access to the rule set of one network namespace.
pub(super) struct RuleSet {
    /// Never closed, because a close after a transaction waits for a grace period and stalls all other transactions.
    pub(super) line: NetlinkSocket,
    /// The kernel's generation, unless another program has changed a rule.
    generation: u32,
    period: Period,
    /// By table name.
    installations: BTreeMap<String, Installation>,
    /// The addresses that the tables of earlier processes block, by table name. `None` until they are read.
    leftovers: Option<BTreeMap<String, IpAddr>>,
    /// The deadline in the rules of each unblocked table, if it was written in this period.
    pub(super) deadlines: BTreeMap<String, u64>,
}

impl RuleSet {
    /// Returns the rule set of the calling thread's network namespace.
    pub(super) fn of_this_namespace() -> io::Result<Arc<Mutex<Self>>> {
        let mut rule_sets = locked(&RULE_SETS);
        Ok(Arc::clone(match rule_sets.entry(network_namespace()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Arc::new(Mutex::new(Self {
                line: NetlinkSocket::open(NETLINK_NETFILTER)?,
                generation: 0,
                period: Period::default(),
                installations: BTreeMap::new(),
                leftovers: None,
                deadlines: BTreeMap::new(),
            }))),
        }))
    }

    pub(super) const fn period(&self) -> Period {
        self.period
    }

    /// Reads the kernel's generation. A new period begins if it is not the expected one.
    pub(super) fn synchronize(&mut self) -> io::Result<Period> {
        let generation = read_generation(&mut self.line)?;
        if generation != self.generation {
            self.generation = generation;
            self.begin_period();
        }
        Ok(self.period)
    }

    /// Applies the changes. At least one must have an effect, because an empty transaction keeps the generation.
    pub(super) fn commit(&mut self, changes: Vec<Change>) -> io::Result<()> {
        nftables::commit(&mut self.line, None, changes)?;
        self.advance();
        Ok(())
    }

    /// Like [`Self::commit`], but fails with `ERESTART` if another program has changed a rule in this period.
    pub(super) fn commit_if_unchanged(&mut self, changes: Batch) -> io::Result<()> {
        nftables::commit(&mut self.line, Some(self.generation), changes)?;
        self.advance();
        Ok(())
    }

    pub(super) fn installation(&self, table: &str) -> Option<&Installation> {
        self.installations.get(table)
    }

    /// Records new tables. A new period begins if they replace the tables of another address or interface.
    pub(super) fn record(&mut self, table: &str, installation: Installation) {
        self.deadlines.remove(table);
        let replaced = self.installations.insert(table.to_owned(), installation.clone());
        if replaced.is_some_and(|replaced| replaced != installation) {
            self.begin_period();
        }
    }

    /// Returns the names other than `table` whose tables block this address.
    pub(super) fn other_names(&mut self, table: &str, address: IpAddr) -> io::Result<Vec<String>> {
        if self.leftovers.is_none() {
            self.leftovers = Some(leftover_tables::list(&mut self.line)?);
        }
        let leftovers =
            self.leftovers.iter().flatten().filter(|(name, _)| !self.installations.contains_key(*name));
        let installed = self.installations.iter().map(|(name, it)| (name, &it.address));
        let others =
            leftovers.chain(installed).filter(|(name, blocked)| **blocked == address && *name != table);
        Ok(others.map(|(name, _)| name.clone()).collect())
    }

    /// Records that the tables with this name are deleted.
    pub(super) fn forget(&mut self, table: &str) {
        self.installations.remove(table);
        if let Some(leftovers) = &mut self.leftovers {
            leftovers.remove(table);
        }
        self.begin_period();
    }

    fn begin_period(&mut self) {
        self.period.0 += 1;
        self.deadlines.clear();
    }

    /// The kernel counts from one, and skips zero when it wraps.
    fn advance(&mut self) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
    }
}

pub(super) fn read_generation(line: &mut NetlinkSocket) -> io::Result<u32> {
    let question = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
    let answers = line.get(message(NetfilterProtoFamily::Unspec, question))?;
    let attributes = answers.into_iter().flat_map(|answer| match answer.inner {
        NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(generation)) => generation.attributes,
        _ => Vec::new(),
    });
    let mut generations = attributes.filter_map(|attribute| match attribute {
        GenAttribute::Id(id) => Some(id),
        _ => None,
    });
    generations.next().ok_or_else(|| io::Error::other("the kernel reported no generation for its rule set"))
}
