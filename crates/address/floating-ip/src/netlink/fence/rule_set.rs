//! Distinguishes this process's changes of the kernel's rule set from those of other programs.
//!
//! The kernel has one generation number for all rules of a network namespace, and every transaction
//! advances it. The addresses therefore share the expected number. Otherwise each transaction would
//! make all other addresses verify their rules.

use super::leftover_tables;
use super::placement::OWN_MAX;
use crate::netlink::kernel::nftables::{self, Batch, Change, message};
use crate::netlink::kernel::socket::{NetlinkSocket, network_namespace};
use netlink_packet_netfilter::nftables::{GenAttribute, GenMessage, NfTablesMessage};
use netlink_packet_netfilter::{NetfilterMessageInner, NetfilterProtoFamily};
use netlink_sys::protocols::NETLINK_NETFILTER;
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

/// The rule sets, by network namespace.
static RULE_SETS: Mutex<BTreeMap<u64, Arc<Mutex<RuleSet>>>> = Mutex::new(BTreeMap::new());

/// A period in which only this process has changed the rule set. Verified rules stay complete
/// during it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Period(u64);

/// The rules of one address, as this process created them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Installation {
    pub(crate) address: IpAddr,
    pub(crate) interface: String,
    /// Whether the kernel has the egress hook.
    pub(crate) has_egress: bool,
    /// Whether the rules are in shared tables.
    pub(crate) is_shared: bool,
}

/// This process's access to the rule set of one network namespace.
pub(crate) struct RuleSet {
    /// Never closed, because a close after a transaction waits for a grace period and stalls all
    /// other transactions.
    pub(crate) socket: NetlinkSocket,
    /// The kernel's generation, unless another program has changed a rule.
    generation: u32,
    period: Period,
    /// By the name of the own tables.
    installations: BTreeMap<String, Installation>,
    /// The addresses that the tables of earlier processes block, by table name. `None` until they
    /// are read.
    leftovers: Option<BTreeMap<String, IpAddr>>,
    /// The deadline in the rules of each unblocked address, if it was written in this period.
    pub(crate) deadlines: BTreeMap<String, u64>,
    /// The names of the tables that `second_gate.rs` has created. They last as long as the socket.
    pub(super) second_gates: BTreeSet<String>,
}

impl RuleSet {
    /// Returns the rule set of the calling thread's network namespace.
    pub(crate) fn of_this_namespace() -> io::Result<Arc<Mutex<Self>>> {
        let mut rule_sets = RULE_SETS.lock();
        Ok(Arc::clone(match rule_sets.entry(network_namespace()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Arc::new(Mutex::new(Self {
                socket: NetlinkSocket::open(NETLINK_NETFILTER)?,
                generation: 0,
                period: Period::default(),
                installations: BTreeMap::new(),
                leftovers: None,
                deadlines: BTreeMap::new(),
                second_gates: BTreeSet::new(),
            }))),
        }))
    }

    pub(crate) const fn period(&self) -> Period {
        self.period
    }

    /// Reads the kernel's generation. A new period begins if it is not the expected one.
    pub(crate) fn synchronize(&mut self) -> io::Result<Period> {
        let generation = read_generation(&mut self.socket)?;
        if generation != self.generation {
            self.generation = generation;
            self.begin_period();
        }
        Ok(self.period)
    }

    /// Applies the changes. At least one must have an effect, because an empty transaction keeps
    /// the generation.
    pub(crate) fn commit(&mut self, changes: Vec<Change>) -> io::Result<()> {
        nftables::commit(&mut self.socket, None, changes)?;
        self.advance();
        Ok(())
    }

    /// Like [`Self::commit`], but fails with `ERESTART` if another program has changed a rule in
    /// this period.
    pub(crate) fn commit_if_unchanged(&mut self, changes: Batch) -> io::Result<()> {
        nftables::commit(&mut self.socket, Some(self.generation), changes)?;
        self.advance();
        Ok(())
    }

    pub(crate) fn installation(&self, table: &str) -> Option<&Installation> {
        self.installations.get(table)
    }

    /// Whether fewer addresses than the maximum have their own tables.
    pub(crate) fn has_room_for_own_tables(&self) -> bool {
        self.installations
            .values()
            .filter(|it| !it.is_shared)
            .count()
            < OWN_MAX
    }

    /// Reads the own tables of earlier processes, once. Call it before this process creates a
    /// table.
    pub(crate) fn read_leftovers(&mut self) -> io::Result<()> {
        if self.leftovers.is_none() {
            self.leftovers = Some(leftover_tables::list(&mut self.socket)?);
        }
        Ok(())
    }

    /// Records new rules. A new period begins if they replace the rules of another address or
    /// interface.
    pub(crate) fn record(&mut self, table: &str, installation: Installation) {
        if !installation.is_shared
            && let Some(leftovers) = &mut self.leftovers
        {
            leftovers.remove(table);
        }
        let replaced = self
            .installations
            .insert(table.to_owned(), installation.clone());
        if replaced.is_some_and(|replaced| replaced != installation) {
            self.begin_period();
        }
    }

    /// Returns the own tables that the rules just recorded for this name and address replace.
    pub(crate) fn replaced_tables(&self, table: &str, address: IpAddr) -> Vec<String> {
        let leftovers = self
            .leftovers
            .iter()
            .flatten()
            .filter(|(name, blocked)| *name == table || **blocked == address);
        let renamed = self
            .installations
            .iter()
            .filter(|(name, it)| *name != table && !it.is_shared && it.address == address);
        leftovers
            .map(|(name, _)| name)
            .chain(renamed.map(|(name, _)| name))
            .cloned()
            .collect()
    }

    /// Records that the own tables with this name are deleted.
    pub(crate) fn forget(&mut self, table: &str) {
        if self
            .leftovers
            .as_mut()
            .and_then(|leftovers| leftovers.remove(table))
            .is_none()
        {
            self.installations.remove(table);
        }
        self.begin_period();
    }

    /// Records that an address has no rules under this name any more.
    pub(crate) fn forget_address(&mut self, table: &str, address: IpAddr) {
        self.installations
            .retain(|name, it| name != table || it.address != address);
        if let Some(leftovers) = &mut self.leftovers {
            leftovers.retain(|name, blocked| name != table || *blocked != address);
        }
    }

    /// Makes every address verify its rules before its next window.
    pub(crate) fn begin_period(&mut self) {
        self.period.0 += 1;
        self.deadlines.clear();
    }

    /// The kernel counts from one, and skips zero when it wraps.
    fn advance(&mut self) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
    }
}

pub(crate) fn read_generation(socket: &mut NetlinkSocket) -> io::Result<u32> {
    let request = NfTablesMessage::GetGen(GenMessage {
        attributes: Vec::new(),
    });
    let responses = socket.get(message(NetfilterProtoFamily::Unspec, request))?;
    let attributes = responses
        .into_iter()
        .flat_map(|response| match response.inner {
            NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(generation)) => {
                generation.attributes
            }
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
