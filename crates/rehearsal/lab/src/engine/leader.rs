//! Puts the leader where a scenario needs it.

use super::EngineError;
use crate::layout::Layout;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use twinsite_drill::cluster_api::{ClusterApi, ClusterStatus};
use twinsite_drill::scenario::LeaderRequirement;
use twinsite_model::spec::NodeKind;

/// Timeout for a leadership transfer.
const LEADER_MAX: Duration = Duration::from_secs(15);

/// Makes a node at `place` the leader. Returns the status after that.
///
/// The cluster moves the leadership away from the witness and from the owner's site, once a term is
/// some seconds old. A term from an earlier run could thus end before the scenario's first step. A
/// detour over another node starts a new term.
pub(super) async fn arrange_leader(
    place: LeaderRequirement,
    api: &dyn ClusterApi,
    layout: &Layout,
    status: ClusterStatus,
) -> Result<ClusterStatus, EngineError> {
    let detour = match place {
        LeaderRequirement::Any | LeaderRequirement::AwayFromOwnerSite => LeaderRequirement::Any,
        LeaderRequirement::AtOwnerSite | LeaderRequirement::Owner => {
            LeaderRequirement::AwayFromOwnerSite
        }
        LeaderRequirement::Witness => LeaderRequirement::AtOwnerSite,
    };

    let status = transfer_to(detour, api, layout, status).await?;
    transfer_to(place, api, layout, status).await
}

/// Transfers the leadership to a node at `place`, unless the leader is there already.
async fn transfer_to(
    place: LeaderRequirement,
    api: &dyn ClusterApi,
    layout: &Layout,
    mut status: ClusterStatus,
) -> Result<ClusterStatus, EngineError> {
    let deadline = Instant::now() + LEADER_MAX;
    loop {
        let owner_site = status
            .owner
            .as_ref()
            .and_then(|(owner, _)| layout.node(owner))
            .map(|node| &node.site);
        let fits = |name: &twinsite_model::NodeName| {
            let Some(node) = layout.node(name) else {
                return false;
            };

            match place {
                LeaderRequirement::Any => true,
                LeaderRequirement::AwayFromOwnerSite => Some(&node.site) != owner_site,
                LeaderRequirement::AtOwnerSite => Some(&node.site) == owner_site,
                LeaderRequirement::Owner => status
                    .owner
                    .as_ref()
                    .is_some_and(|(owner, _)| owner == name),
                LeaderRequirement::Witness => node.kind == NodeKind::Witness,
            }
        };
        if status.leader.as_ref().is_some_and(&fits) {
            return Ok(status);
        }

        let target = layout
            .nodes
            .iter()
            .map(|node| &node.name)
            .find(|name| fits(name));
        let refused = match target {
            Some(target) => api.lead(target).await.err().map(|error| error.to_string()),
            None => Some("there is no such node".to_owned()),
        };

        sleep(Duration::from_millis(100)).await;
        status = api.status().await.unwrap_or(status);
        if Instant::now() > deadline {
            let leader = status
                .leader
                .as_ref()
                .map_or_else(|| "nobody".to_owned(), ToString::to_string);
            let why = refused.map(|why| format!(" ({why})")).unwrap_or_default();
            return Err(EngineError::Guard(format!(
                "guards.leader: {leader} leads, and the leadership could not be transferred{why}"
            )));
        }
    }
}
