//! The certificates and nodes that a cluster no longer accepts.

use crate::certificates::{CertificateSerial, Withdrawal};
use crate::ids::{NodeId, NodeName};
use crate::state::State;
use std::collections::BTreeMap;

/// Withdrawn certificates and removed nodes. It lists no members, so an outdated copy never rejects
/// one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exclusions {
    pub withdrawn: BTreeMap<CertificateSerial, Withdrawal>,
    /// The removed nodes. Older formats did not record their names.
    pub removed: BTreeMap<NodeId, Option<NodeName>>,
}

/// The facts of a certificate that decide whether it is excluded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    pub serial: CertificateSerial,
    /// The node that the certificate names; `None` for a person's.
    pub node: Option<NodeId>,
}

/// The reason for which a certificate is no longer accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Exclusion {
    #[error("certificate {serial} was withdrawn by {by}")]
    Withdrawn {
        serial: CertificateSerial,
        by: String,
    },
    #[error("node {0} was removed from the cluster")]
    Removed(NodeId),
}

impl Exclusions {
    /// Returns the exclusions that a state records.
    pub fn of(state: &State) -> Self {
        let removed = state
            .retired_nodes
            .iter()
            .map(|node| (*node, state.retired_names.get(node).cloned()));
        Self {
            withdrawn: state.withdrawn_certificates.clone(),
            removed: removed.collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.withdrawn.is_empty() && self.removed.is_empty()
    }

    /// Adds the entries that this list lacks, and the names that it lacks.
    pub fn merge(&mut self, other: &Self) {
        for (serial, withdrawal) in &other.withdrawn {
            self.withdrawn
                .entry(serial.clone())
                .or_insert_with(|| withdrawal.clone());
        }
        for (node, name) in &other.removed {
            let known = self.removed.entry(*node).or_default();
            *known = known.take().or_else(|| name.clone());
        }
    }

    /// Checks a certificate. A withdrawal comes first, because a removed node may still report a
    /// release.
    pub fn check(&self, Credential { serial, node }: &Credential) -> Result<(), Exclusion> {
        if let Some(withdrawal) = self.withdrawn.get(serial) {
            return Err(Exclusion::Withdrawn {
                serial: serial.clone(),
                by: withdrawal.by.clone(),
            });
        }
        if let Some(node) = node
            && self.removed.contains_key(node)
        {
            return Err(Exclusion::Removed(*node));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::WallTime;

    #[test]
    fn a_withdrawal_affects_one_certificate_and_a_removal_all_of_a_node() {
        let withdrawal = Withdrawal {
            since: WallTime(1),
            by: "admin bob".to_owned(),
            reason: String::new(),
        };
        let exclusions = Exclusions {
            withdrawn: [("a1".parse().unwrap(), withdrawal)].into(),
            removed: [(NodeId(6), None)].into(),
        };

        let check = |serial: &str, node: Option<u64>| {
            let credential = Credential {
                serial: serial.parse().unwrap(),
                node: node.map(NodeId),
            };
            exclusions
                .check(&credential)
                .map_err(|exclusion| exclusion.to_string())
        };
        assert_eq!((check("a2", None), check("a2", Some(5))), (Ok(()), Ok(())));
        assert_eq!(
            check("a2", Some(6)).unwrap_err(),
            "node 6 was removed from the cluster"
        );

        for node in [None, Some(5), Some(6)] {
            assert_eq!(
                check("a1", node).unwrap_err(),
                "certificate a1 was withdrawn by admin bob"
            );
        }
    }

    #[test]
    fn a_merge_loses_no_name() {
        let of = |name: Option<&str>| Exclusions {
            removed: [(NodeId(6), name.map(|name| name.parse().unwrap()))].into(),
            ..Exclusions::default()
        };
        for (own, other) in [(None, Some("gra-2")), (Some("gra-2"), None)] {
            let mut merged = of(own);
            merged.merge(&of(other));
            assert_eq!(merged, of(Some("gra-2")));
        }
    }
}
