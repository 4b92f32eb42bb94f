//! Both sides of the peer calls by which a voter delivers notifications for the leader.

use super::client::CallPriority;
use super::{PeerClient, PeerError, pb};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use twinsite_model::NodeId;
use twinsite_notify::{DeliveryError, LocalTargets, Message};

/// Timeout of a delivery through another node. That node's own timeout is shorter.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(35);
/// Timeout for the list of a node's targets.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes one attempt. The caller keeps the queue and the retries, so messages stay in order.
pub(super) async fn deliver(
    targets: &LocalTargets,
    request: pb::NotifyRequest,
) -> Result<pb::NotifyResponse, Status> {
    let sender = targets
        .sender(&request.target)
        .ok_or_else(|| Status::not_found("this node has no such target"))?;
    let message = serde_json::from_str(&request.message_json)
        .map_err(|_| Status::invalid_argument("the notification is malformed"))?;
    let error = sender(Arc::new(message)).await.err();
    let is_temporary = error.as_ref().is_some_and(DeliveryError::retryable);
    Ok(pb::NotifyResponse {
        error: error.map(|error| error.to_string()),
        is_temporary,
    })
}

impl PeerClient {
    /// Returns the keys of a voter's notification targets.
    pub async fn list_targets(&self, of: NodeId) -> Result<Vec<String>, PeerError> {
        let request = pb::ListTargetsRequest {};
        let response = self.call(
            of,
            CallPriority::Ordinary,
            LIST_TIMEOUT,
            async |mut client| client.list_targets(request).await,
        );
        Ok(response.await?.keys)
    }

    /// Delivers a message to one of a voter's targets, from that voter's host.
    pub async fn notify(
        &self,
        through: NodeId,
        target: String,
        message: &Message,
    ) -> Result<(), DeliveryError> {
        let message_json = serde_json::to_string(message)
            .map_err(|error| DeliveryError::Config(error.to_string()))?;
        let request = pb::NotifyRequest {
            target,
            message_json,
        };
        let response = self
            .call(
                through,
                CallPriority::Ordinary,
                NOTIFY_TIMEOUT,
                async |mut client| client.notify(request).await,
            )
            .await
            .map_err(|error| DeliveryError::Later(error.to_string()))?;

        let Some(error) = response.error else {
            return Ok(());
        };
        let error = format!("at another node: {error}");
        if response.is_temporary {
            Err(DeliveryError::Later(error))
        } else {
            Err(DeliveryError::Refused(error))
        }
    }
}
