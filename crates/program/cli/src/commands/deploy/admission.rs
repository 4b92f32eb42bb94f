//! Refuses the hosts on which a deployment could destroy data, or found a second cluster.

use super::survey::{NODE, Survey};
use crate::bootstrap::ClusterFolder;
use base64::prelude::{BASE64_STANDARD, Engine};
use twinsite_model::spec::NodeSpec;
use twinsite_model::{ClusterSpec, NodeName, Principal};
use twinsite_node_config::certificate_status::CertificateStatus;

/// The node that a host is set up for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostOwner {
    Nobody,
    ThisNode,
    OtherNode,
    OtherCluster,
}

/// The cluster's knowledge of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Membership {
    /// The node has run, so it must have data.
    Established,
    /// The node is a member that has never started.
    New,
    /// No quorum responds.
    Unknown {
        /// Whether the folder permits a founding.
        may_found: bool,
        /// Whether any host has the data of a cluster.
        has_data: bool,
    },
}

/// Identifies a host by its certificate.
pub(super) fn owner(
    folder: &ClusterFolder,
    spec: &ClusterSpec,
    node: &NodeSpec,
    survey: &Survey,
) -> HostOwner {
    let Some(certificate) = survey.value("certificate") else {
        let is_in_use = survey.lists("has", "data") || survey.value("settings").is_some();
        return if is_in_use {
            HostOwner::OtherCluster
        } else {
            HostOwner::Nobody
        };
    };

    let certificate = BASE64_STANDARD.decode(certificate).unwrap_or_default();
    if !folder.has_signed(&certificate) {
        return HostOwner::OtherCluster;
    }

    let name = Principal::Node(node.id).uri(&spec.cluster);
    match CertificateStatus::read_without_ca(&String::from_utf8_lossy(&certificate)) {
        Some(status) if status.names.contains(&name) => HostOwner::ThisNode,
        _ => HostOwner::OtherNode,
    }
}

/// Returns the reason why a host must stay untouched, with the remedy.
pub(super) fn check(
    name: &NodeName,
    survey: &Survey,
    owner: HostOwner,
    membership: Membership,
) -> Result<(), String> {
    if owner == HostOwner::OtherCluster {
        return Err(
            "the host belongs to another cluster; check the address and the folder. To \
             reuse the host, `apt purge twinsite` deletes its keys and data"
                .to_owned(),
        );
    }
    if owner == HostOwner::OtherNode && survey.lists("has", "data") {
        return Err(
            "the host has the data of another node, or of a replaced node; check the \
             address. To reuse the host, stop its twinsite services and move \
             /var/lib/twinsite away"
                .to_owned(),
        );
    }
    if survey.is_active(NODE) && !survey.lists("has", "control-socket") {
        return Err("its node is too old for a reload; upgrade it by hand once".to_owned());
    }
    if survey.has_joined() {
        return Ok(());
    }

    match membership {
        Membership::New => Ok(()),
        // The node has started with the empty directory, which now belongs to its former id.
        Membership::Established if survey.lists("has", "data") => Err(format!(
            "the host has lost its data; stop its twinsite services, move /var/lib/twinsite away, \
             run `twinsite members replace {name}`, and then this command again"
        )),
        Membership::Established => Err(format!(
            "the host has lost its data; run `twinsite members replace {name}`, and then this \
             command again"
        )),
        // An interrupted founding has given every host its files before it started any.
        Membership::Unknown {
            may_found: true,
            has_data,
        } if !has_data || survey.was_deployed() => Ok(()),
        Membership::Unknown { has_data: true, .. } => Err(format!(
            "the host has no data, and no quorum responds; start the other nodes or run \
             `twinsite recover` on a host with data, and then `twinsite members replace {name}`"
        )),
        Membership::Unknown { .. } => Err(
            "the cluster was founded before, and no host has its data; run `twinsite restore`, \
             and then this command again"
                .to_owned(),
        ),
    }
}
