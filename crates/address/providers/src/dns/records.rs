//! Decides how the records of a name change, and to which node they point. This is pure logic, so
//! that the simulation runs it too.
//!
//! A *set* has all records of one name and one type. A record is *ours* if its address is, or was,
//! that of a node. Any other record is *foreign*, and is never changed.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use twinsite_model::{DisabledRule, NodeId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordType {
    A,
    Aaaa,
    Txt,
}

impl RecordType {
    pub const fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::A,
            IpAddr::V6(_) => Self::Aaaa,
        }
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::A => "A",
            Self::Aaaa => "AAAA",
            Self::Txt => "TXT",
        }
    }

    pub(crate) const fn on_wire(self) -> simple_dns::TYPE {
        match self {
            Self::A => simple_dns::TYPE::A,
            Self::Aaaa => simple_dns::TYPE::AAAA,
            Self::Txt => simple_dns::TYPE::TXT,
        }
    }

    /// Writes a value as in a zone file, where a text has quotes.
    pub(crate) fn quote(self, value: &str) -> String {
        match self {
            Self::A | Self::Aaaa => value.to_owned(),
            Self::Txt => format!("\"{value}\""),
        }
    }
}

impl fmt::Display for RecordType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The service's identifier; empty if the service knows a record only by its value.
    pub id: String,
    /// An address, or a text without quotes.
    pub value: String,
    /// The TTL in the service's own notation, if a change must repeat it.
    pub stored_ttl: Option<u32>,
    /// The operator's comment, if a change must repeat it.
    pub comment: Option<String>,
}

impl Record {
    pub fn with_value(value: impl Into<String>) -> Self {
        Self {
            value: value.into(),
            ..Self::default()
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordSet {
    pub(crate) name: String,
    pub(crate) kind: RecordType,
    /// The service's identifier for the zone.
    pub(crate) zone: String,
    pub(crate) records: Vec<Record>,
    /// Time for which resolvers keep the records; zero if there are none.
    pub(crate) ttl: Duration,
    /// Whether the name servers show the service's own proxy instead of these records.
    pub(crate) is_proxied: bool,
}

impl RecordSet {
    pub(crate) fn values(&self) -> Vec<String> {
        self.records.iter().map(|it| it.value.clone()).collect()
    }

    /// Returns the name within its zone; empty for the zone itself.
    pub(crate) fn relative_name(&self) -> &str {
        relative_name(&self.name, &self.zone)
    }
}

/// Returns the part of a name before its zone.
pub(crate) fn relative_name<'a>(name: &'a str, zone: &str) -> &'a str {
    let labels = name.strip_suffix(zone).unwrap_or(name);
    labels.trim_end_matches('.')
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Gives a record another value, and keeps its other settings.
    Replace(Record, String),
    Add(String),
    Remove(Record),
}

/// The host that has the address in a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueOwner {
    Node(NodeId),
    /// The address has left the specification.
    FormerNode,
    Foreign,
}

/// A set has records, and none of them is ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OnlyForeign;

/// Returns the edits after which exactly one record of a set is ours, and has the target address.
///
/// Of several records of ours, the first by ID always stays. So edits that arrive late, twice or
/// not at all never empty the set, even if they come from calls with different targets.
///
/// # Errors
///
/// See [`OnlyForeign`]. An added record would send only a part of the clients to the cluster.
pub fn point_to(
    present: &[Record],
    target: IpAddr,
    owner_of: impl Fn(&str) -> ValueOwner,
) -> Result<Vec<Edit>, OnlyForeign> {
    if present.is_empty() {
        return Ok(vec![Edit::Add(target.to_string())]);
    }

    let is_ours = |record: &&Record| {
        let is_ours = owner_of(&record.value) != ValueOwner::Foreign;
        DisabledRule::ForeignRecordReplaced.hook(is_ours, true)
    };
    let mut ours: Vec<_> = present.iter().filter(is_ours).cloned().collect();
    ours.sort_by(|one, other| one.id.cmp(&other.id));
    let (kept, surplus) = ours.split_first().ok_or(OnlyForeign)?;

    // The surplus goes first, because a service refuses two records with the same value.
    let mut edits: Vec<_> = surplus.iter().cloned().map(Edit::Remove).collect();
    if kept.value.parse() == Ok(target) {
        return Ok(edits);
    }

    if DisabledRule::RecordDeletedFirst.is_seeded() {
        return Ok(vec![
            Edit::Remove(kept.clone()),
            Edit::Add(target.to_string()),
        ]);
    }
    edits.push(Edit::Replace(kept.clone(), target.to_string()));
    Ok(edits)
}

/// Returns a set after its edits, for a service that replaces the whole set.
pub(crate) fn after_edits(present: &[Record], edits: &[Edit]) -> Vec<Record> {
    let mut records = present.to_vec();
    for edit in edits {
        match edit {
            Edit::Add(value) => records.push(Record::with_value(value)),
            Edit::Remove(removed) => records.retain(|record| record != removed),
            Edit::Replace(replaced, value) => {
                for record in records.iter_mut().filter(|record| *record == replaced) {
                    record.value.clone_from(value);
                }
            }
        }
    }
    records
}

/// Returns the node to which all sets point, given the values of each. Returns `None` if a set is
/// empty, or if our records differ. Foreign values do not count, because no call could change them.
pub fn common_target<'a>(
    sets: impl IntoIterator<Item = &'a [String]>,
    owner_of: impl Fn(&str) -> ValueOwner,
) -> Option<NodeId> {
    let mut target = None;
    for values in sets {
        if values.is_empty() {
            return None;
        }

        for value in values {
            match owner_of(value) {
                ValueOwner::Foreign => {}
                ValueOwner::Node(node) if target.is_none_or(|known| known == node) => {
                    target = Some(node);
                }
                ValueOwner::Node(_) | ValueOwner::FormerNode => return None,
            }
        }
    }
    target
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Nodes 1 to 3 have the addresses 192.0.2.1 to 192.0.2.3, and a former node had 192.0.2.4.
    fn owner_of(value: &str) -> ValueOwner {
        match value.trim_start_matches("192.0.2.").parse() {
            Ok(node @ 1..=3) => ValueOwner::Node(NodeId(node)),
            Ok(4) => ValueOwner::FormerNode,
            _ => ValueOwner::Foreign,
        }
    }

    fn values(hosts: &[u8]) -> Vec<String> {
        hosts.iter().map(|host| format!("192.0.2.{host}")).collect()
    }

    fn records(hosts: &[u8]) -> Vec<Record> {
        let record = |(id, value): (usize, String)| Record {
            id: id.to_string(),
            ..Record::with_value(value)
        };
        values(hosts).into_iter().enumerate().map(record).collect()
    }

    #[test]
    fn sets_point_to_a_node_only_if_all_our_records_do() {
        for (sets, expected) in [
            (&[&[1][..], &[1]][..], Some(1)),
            (&[&[1, 9], &[9]], Some(1)),
            (&[&[1], &[2]], None),
            (&[&[1, 2]], None),
            (&[&[1, 4]], None),
            (&[&[1], &[]], None),
            (&[&[9]], None),
        ] {
            let sets: Vec<_> = sets.iter().map(|hosts| values(hosts)).collect();
            let target = common_target(sets.iter().map(Vec::as_slice), owner_of);
            assert_eq!(target, expected.map(NodeId), "{sets:?}");
        }
    }

    proptest! {
        #[test]
        fn edits_reach_the_target_and_spare_foreign_records(
            hosts in proptest::sample::subsequence(vec![9, 2, 4, 1, 8, 3], 0..=6).prop_shuffle(),
            node in 1..=3_u8,
        ) {
            let present = records(&hosts);
            let foreign = |set: &[Record]| {
                let foreign = set.iter().filter(|it| owner_of(&it.value) == ValueOwner::Foreign);
                foreign.cloned().collect::<Vec<_>>()
            };
            let Ok(edits) = point_to(&present, [192, 0, 2, node].into(), owner_of) else {
                prop_assert!(!present.is_empty() && foreign(&present) == present);
                return Ok(());
            };

            for count in 1..=edits.len() {
                let set = after_edits(&present, &edits[..count]);
                prop_assert!(set.len() > foreign(&set).len());
                prop_assert_eq!(foreign(&set), foreign(&present));
            }

            let set = after_edits(&present, &edits);
            prop_assert_eq!(set.len(), foreign(&set).len() + 1);
            prop_assert!(set.iter().any(|it| it.value == values(&[node])[0]));
            prop_assert_eq!(point_to(&set, [192, 0, 2, node].into(), owner_of), Ok(Vec::new()));
        }
    }
}
