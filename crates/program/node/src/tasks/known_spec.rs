//! Stores the agreed specification in the data directory: for the next start, the guardian and the
//! Redis endpoint.
//!
//! The guardian and the endpoint are separate processes without the replicated state.

use super::Raft;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{NodeRuntime, QuorumWatch, record_task_progress, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_node_config::config::NodeConfig;
use twinsite_node_config::founding;
use twinsite_node_config::known_spec::KnownSpec;
use twinsite_node_config::redis_settings::EndpointSettings;

/// Interval between two comparisons with the agreed state.
const INTERVAL: Duration = Duration::from_millis(250);
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Stores the agreed specification and the Redis endpoint's settings after each change, and retries
/// a failed write. Never returns.
///
/// The copy has the dynamic upstreams as the operator wrote them, without their resolved addresses.
pub(super) async fn keep_stored(config: NodeConfig, raft: Raft, quorum: QuorumWatch) {
    let config = Arc::new(config);
    let mut stored_revision = None;

    loop {
        TokioRuntime::next_round(INTERVAL).await;
        let state = raft.state();

        // Each revision of the specification is stored once, and only with a quorum. Before that, a
        // starting node may have an older state than the files.
        let (revision, format) = (state.spec_changed(), state.format);
        if stored_revision == Some((revision, format))
            || !quorum.is_known::<TokioRuntime>(&timing(&raft))
        {
            continue;
        }
        let Some(spec) = state.spec_as_written().cloned() else {
            continue;
        };

        let config = Arc::clone(&config);
        let me = raft.node();
        let is_first = stored_revision.is_none();
        let store = tokio::task::spawn_blocking(move || {
            let settings = EndpointSettings::of(&spec, me, format);
            EndpointSettings::store(settings.as_ref(), &config.data)?;
            KnownSpec::store(&config, me, &spec)?;

            if is_first && let Err(error) = founding::record(&config) {
                tracing::warn!(%error, "founding not recorded; remove `bootstrap` from node.toml");
            }

            // The agreed specification overrides this host's `cluster.toml`. Whoever has edited
            // that file may expect an effect, and is warned once.
            if is_first && let Some(warning) = KnownSpec::ignored_file(&config) {
                tracing::warn!("{warning}");
            }
            std::io::Result::Ok(())
        });

        // Only an I/O error is retried. A write that panics counts as done.
        if let Ok(Err(error)) = store.await {
            tracing::warn!(%error, "the agreed specification could not be stored");
            tokio::time::sleep(RETRY_PAUSE).await;
        } else {
            stored_revision = Some((revision, format));
            record_task_progress();
        }
    }
}
