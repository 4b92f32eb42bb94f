//! The records of a name at a simulated DNS service. The product's own code decides the edits, and
//! the service applies each one to whatever it stores by then.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use twinsite_model::NodeId;
use twinsite_providers::records::{self, Edit, Record, ValueOwner};

/// The TTL of all records. It is short, so that it ends within a run.
pub(crate) const TTL: Duration = Duration::from_secs(3);
/// The operator's own record. Its ID is the first.
const FOREIGN: (&str, &str) = ("!", "192.0.2.200");

/// The node that has each public address now.
pub(crate) type Hosts = BTreeMap<IpAddr, NodeId>;

pub(super) struct Zone {
    records: Vec<Record>,
    foreign: Option<Record>,
    /// The first breach of the rules for records.
    pub(super) damage: Option<String>,
    random: fastrand::Rng,
}

fn owner_of(hosts: &Hosts, value: &str) -> ValueOwner {
    let node = value.parse().ok().and_then(|address| hosts.get(&address));
    node.map_or(ValueOwner::Foreign, |node| ValueOwner::Node(*node))
}

fn address_of(hosts: &Hosts, node: NodeId) -> Option<IpAddr> {
    let (address, _) = hosts.iter().find(|(_, other)| **other == node)?;
    Some(*address)
}

impl Zone {
    /// Creates a name without records, or one with a foreign record and one of any host.
    pub(super) fn new(hosts: &Hosts, mut random: fastrand::Rng) -> Self {
        let first = random.choice(hosts.keys()).filter(|_| random.u32(..4) > 0);
        let foreign = first.map(|_| Record {
            id: FOREIGN.0.to_owned(),
            ..Record::with_value(FOREIGN.1)
        });
        let mut zone = Self {
            records: foreign.iter().cloned().collect(),
            foreign,
            damage: None,
            random,
        };

        if let Some(address) = first {
            zone.apply(&Edit::Add(address.to_string()));
        }
        zone
    }

    pub(super) fn target(&self, hosts: &Hosts) -> Option<NodeId> {
        let values: Vec<_> = self.records.iter().map(|it| it.value.clone()).collect();
        records::common_target([values.as_slice()], |value| owner_of(hosts, value))
    }

    /// Returns the edits of a caller that reads the records now.
    pub(super) fn edits(&self, hosts: &Hosts, to: NodeId) -> Option<Vec<Edit>> {
        let address = address_of(hosts, to)?;
        records::point_to(&self.records, address, |value| owner_of(hosts, value)).ok()
    }

    /// Returns the edits of an operator who points the name to a node, or else adds a record.
    pub(super) fn edits_by_hand(&mut self, hosts: &Hosts, to: Option<NodeId>) -> Vec<Edit> {
        match to {
            Some(node) => self.edits(hosts, node).unwrap_or_default(),
            None => {
                let address = self.random.choice(hosts.keys());
                address
                    .map(|it| Edit::Add(it.to_string()))
                    .into_iter()
                    .collect()
            }
        }
    }

    /// Applies one edit. Like a real service, it knows a record by its ID, and refuses a second
    /// record with the same value.
    pub(super) fn apply(&mut self, edit: &Edit) {
        let had_ours = self.has_ours();
        let has_value = |value: &str| self.records.iter().any(|it| it.value == value);
        match edit {
            Edit::Add(value) | Edit::Replace(_, value) if has_value(value) => {}
            Edit::Add(value) => self.records.push(Record {
                id: self.random.u64(..).to_string(),
                ..Record::with_value(value)
            }),
            Edit::Replace(record, value) => {
                for stored in self.records.iter_mut().filter(|it| it.id == record.id) {
                    stored.value.clone_from(value);
                }
            }
            Edit::Remove(record) => self.records.retain(|it| it.id != record.id),
        }

        let has_foreign = self.foreign.iter().all(|it| self.records.contains(it));
        if !has_foreign {
            self.damage
                .get_or_insert(format!("{edit:?} has changed a foreign record"));
        } else if had_ours && !self.has_ours() {
            self.damage
                .get_or_insert(format!("{edit:?} has left no record of a node"));
        }
    }

    fn has_ours(&self) -> bool {
        self.records.iter().any(|it| it.id != FOREIGN.0)
    }
}
