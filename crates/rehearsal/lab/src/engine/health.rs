//! Waits until the cluster reports that it is healthy.

use super::{DrillBackend, EngineError};
use crate::layout::Layout;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use twinsite_drill::cluster_api::{ClusterApi, ClusterStatus};
use twinsite_model::Verdict;

pub(super) const POLL: Duration = Duration::from_millis(20);

/// Whether the provider, if there is one, routes the floating address to its owner.
pub(super) fn is_routed_to_its_owner(backend: &dyn DrillBackend, status: &ClusterStatus) -> bool {
    let Some(provider) = backend.provider() else {
        return true;
    };
    status
        .owner
        .as_ref()
        .is_some_and(|(owner, _)| provider.is_settled_at(owner))
}

/// Returns a short reason why the cluster is not fully healthy, or `None` if it is.
pub(super) fn unhealthy(status: &ClusterStatus, layout: &Layout) -> Option<String> {
    if status.leader.is_none() {
        return Some("there is no leader".to_owned());
    }
    if status.owner.is_none() {
        return Some("no node owns the floating address".to_owned());
    }
    if status.moving {
        return Some("the floating address is moving".to_owned());
    }

    if status.alarms.contains("entrance-closed") {
        return Some("the second entrance is closed".to_owned());
    }

    let unheard = layout
        .nodes
        .iter()
        .find(|node| !status.heard.contains(&node.name));
    if let Some(node) = unheard {
        return Some(format!("{} is not heard", node.name));
    }

    let verdict = |name| status.verdicts.get(name).copied().unwrap_or_default();
    let bad = layout
        .instances
        .iter()
        .find(|instance| verdict(&instance.name) != Verdict::Healthy)?;
    Some(format!("{} is {}", bad.name, verdict(&bad.name).as_str()))
}

/// Waits until the cluster reports itself healthy. Supervises the processes meanwhile.
pub(super) async fn wait_healthy(
    backend: &mut dyn DrillBackend,
    api: &dyn ClusterApi,
    timeout: Duration,
) -> Result<ClusterStatus, EngineError> {
    let layout = backend.layout().clone();
    let deadline = Instant::now() + timeout;
    loop {
        backend.tend()?;
        let why = match api.status().await {
            Ok(status) => match unhealthy(&status, &layout) {
                None if !is_routed_to_its_owner(backend, &status) => {
                    "the provider does not route the floating address to its owner".to_owned()
                }
                None => return Ok(status),
                Some(why) => why,
            },
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(EngineError::NotHealthy { timeout, why });
        }
        sleep(POLL).await;
    }
}
