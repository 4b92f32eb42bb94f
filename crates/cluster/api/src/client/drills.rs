//! Starts a drill and streams its progress.

use super::calls::new_mutation;
use super::{Client, MESSAGE_BYTES_MAX, service, should_retry};
use crate::error::{ApiError, ErrorReason};
use crate::v1::{self, drill_service_client::DrillServiceClient};
use std::net::SocketAddr;
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;
use twinsite_model::DrillId;

/// An operator's request to run a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillSubmission {
    /// The scenario, as text.
    pub scenario: String,
    /// Name of the scenario file, for messages.
    pub file: String,
    /// The floating IP; `None` selects the only one.
    pub ip: Option<String>,
    /// Preview the drill without running it.
    pub dry_run: bool,
    /// API address of the node that runs the drill; `None` for any node.
    pub on: Option<SocketAddr>,
}

impl Client {
    /// Runs a drill on the first node that responds, leader or not, and streams its progress.
    /// Dropping the stream does not stop the drill.
    pub async fn run_drill(
        &self,
        wanted: &DrillSubmission,
    ) -> Result<Streaming<v1::RunDrillResponse>, ApiError> {
        let request = v1::RunDrillRequest {
            mutation: Some(new_mutation()),
            scenario_toml: wanted.scenario.clone(),
            file: wanted.file.clone(),
            floating_ip: wanted.ip.clone().unwrap_or_default(),
            dry_run: wanted.dry_run,
            scenario: String::new(),
        };
        self.confirm_members().await;

        let mut last = ApiError::new(ErrorReason::Unavailable, "no node answered");
        let nodes = self.in_order().into_iter();
        for node in nodes.filter(|node| wanted.on.is_none_or(|on| on == node.address)) {
            let until = Instant::now() + self.inner.options.timeout;
            let mut client = service!(DrillServiceClient, node.channel.clone());
            let error = match timeout_at(until, client.run_drill(request.clone())).await {
                Ok(Ok(stream)) => return Ok(stream.into_inner()),
                Ok(Err(status)) => ApiError::from(status),
                Err(_) => {
                    let message = format!(
                        "{} did not respond in time; `twinsite drill history --live` shows \
                         whether the drill started",
                        node.address
                    );
                    // The drill may have started there, so a retry at another node could start a
                    // second one.
                    return Err(ApiError::new(ErrorReason::OutcomeUnknown, message));
                }
            };
            if !should_retry(&error) || error.reason == ErrorReason::OutcomeUnknown {
                return Err(error);
            }
            last = error;
        }

        Err(last)
    }

    /// Streams the progress and the end of a drill.
    pub async fn follow_drill(
        &self,
        drill: DrillId,
    ) -> Result<Streaming<v1::FollowDrillResponse>, ApiError> {
        self.call_with_retries(|channel| async move {
            let request = v1::FollowDrillRequest { drill: drill.0 };
            service!(DrillServiceClient, channel)
                .follow_drill(request)
                .await
                .map(tonic::Response::into_inner)
        })
        .await
    }
}
