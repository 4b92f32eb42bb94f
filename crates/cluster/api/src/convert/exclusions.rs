//! Withdrawn certificates and removed nodes.

use crate::v1;
use twinsite_model::{Exclusions, NodeId, WallTime, Withdrawal};

impl From<&Exclusions> for v1::ListExclusionsResponse {
    fn from(exclusions: &Exclusions) -> Self {
        let withdrawn =
            exclusions
                .withdrawn
                .iter()
                .map(|(serial, withdrawal)| v1::WithdrawnCertificate {
                    serial: serial.to_string(),
                    since_ms: withdrawal.since.0,
                    by: withdrawal.by.clone(),
                    reason: withdrawal.reason.clone(),
                });

        let removed = exclusions
            .removed
            .iter()
            .map(|(node, name)| v1::RemovedNode {
                node: node.0,
                node_name: name.as_ref().map(ToString::to_string).unwrap_or_default(),
            });
        Self {
            withdrawn: withdrawn.collect(),
            removed: removed.collect(),
        }
    }
}

impl From<v1::ListExclusionsResponse> for Exclusions {
    fn from(response: v1::ListExclusionsResponse) -> Self {
        let withdrawn = response.withdrawn.into_iter().filter_map(|it| {
            Some((
                it.serial.parse().ok()?,
                Withdrawal {
                    since: WallTime(it.since_ms),
                    by: it.by,
                    reason: it.reason,
                },
            ))
        });

        let removed = response
            .removed
            .into_iter()
            .map(|it| (NodeId(it.node), it.node_name.parse().ok()));
        Self {
            withdrawn: withdrawn.collect(),
            removed: removed.collect(),
        }
    }
}
