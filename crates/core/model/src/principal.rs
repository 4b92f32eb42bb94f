//! The subject of a cluster certificate, given by its URI name: `twinsite://CLUSTER/node/3` or
//! `twinsite://CLUSTER/operator/ada`.

use crate::ids::{ClusterName, NodeId, PersonName};
use std::fmt;
use std::str::FromStr;

/// Permissions of a person or program on the public API. Each role includes the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Read everything but the secrets in the specification.
    Viewer,
    /// Perform on-call tasks: move addresses, drain, pause and run drills.
    Operator,
    /// Change the cluster's specification and membership.
    Admin,
}

impl Role {
    /// All roles, the least privileged first.
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Admin];

    /// Whether the role may read header values, password hashes and the like.
    pub const fn reads_secrets(self) -> bool {
        !matches!(self, Self::Viewer)
    }

    /// Returns the name used in certificates and output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// There is no such role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown role; the roles are viewer, operator and admin")]
pub struct UnknownRole;

impl FromStr for Role {
    type Err = UnknownRole;
    fn from_str(name: &str) -> Result<Self, UnknownRole> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == name)
            .ok_or(UnknownRole)
    }
}

/// The subject of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// A node of the cluster.
    Node(NodeId),
    /// A person, or a person's program.
    Person(Role, PersonName),
}

impl Principal {
    pub fn uri(&self, cluster: &ClusterName) -> String {
        match self {
            Self::Node(id) => format!("twinsite://{cluster}/node/{id}"),
            Self::Person(role, name) => format!("twinsite://{cluster}/{role}/{name}"),
        }
    }

    /// Parses a certificate's URI name; `None` if it is not a subject of this cluster.
    pub fn of_uri(cluster: &ClusterName, uri: &str) -> Option<Self> {
        let (kind, name) = uri
            .strip_prefix(&format!("twinsite://{cluster}/"))?
            .split_once('/')?;
        let holder = match kind {
            "node" => Self::Node(NodeId(name.parse().ok()?)),
            role => Self::Person(role.parse().ok()?, PersonName::new(name).ok()?),
        };
        // Accepts only the canonical spelling: `+7` and `007` are not node 7.
        (holder.uri(cluster) == uri).then_some(holder)
    }

    /// Returns the role on the public API. Nodes are operators, because they request moves in
    /// drills.
    pub const fn role(&self) -> Role {
        match self {
            Self::Node(_) => Role::Operator,
            Self::Person(role, _) => *role,
        }
    }
}

/// Formats the subject as the journal records it: `operator ada`, `node 3`.
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node {id}"),
            Self::Person(role, name) => write!(f, "{role} {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_has_one_spelling() {
        let meet = ClusterName::new("meet").unwrap();
        let ada = PersonName::new("ada").unwrap();

        for (holder, uri, display) in [
            (
                Principal::Node(NodeId(3)),
                "twinsite://meet/node/3",
                "node 3",
            ),
            (
                Principal::Person(Role::Admin, ada.clone()),
                "twinsite://meet/admin/ada",
                "admin ada",
            ),
            (
                Principal::Person(Role::Viewer, ada),
                "twinsite://meet/viewer/ada",
                "viewer ada",
            ),
        ] {
            assert_eq!(
                (holder.uri(&meet).as_str(), holder.to_string().as_str()),
                (uri, display)
            );
            assert_eq!(Principal::of_uri(&meet, uri), Some(holder));
        }

        for wrong in [
            "twinsite://meet/node/+3",
            "twinsite://meet/node/03",
            "twinsite://meet/node/",
            "twinsite://meet/operator/",
            "twinsite://meet/operator/a/b",
            "twinsite://meet/owner/ada",
            "twinsite://other/operator/ada",
            "http://meet/operator/ada",
        ] {
            assert_eq!(Principal::of_uri(&meet, wrong), None, "{wrong}");
        }
    }

    #[test]
    fn roles_are_ordered_by_privilege() {
        assert!(Role::Viewer < Role::Operator && Role::Operator < Role::Admin);
        assert_eq!(
            Role::ALL.map(|role| role.as_str().parse()),
            Role::ALL.map(Ok)
        );
    }
}
