//! Read-only calls about the cluster.

use super::context::{Context, floating_ip, state};
use super::watch;
use crate::convert::{availability_to_pb, state_to_pb};
use crate::v1;
use crate::v1::cluster_service_server::ClusterService;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use twinsite_model::Role;

pub(super) struct Service(pub(super) Context);

#[tonic::async_trait]
impl ClusterService for Service {
    async fn get_state(
        &self,
        request: Request<v1::GetStateRequest>,
    ) -> Result<Response<v1::GetStateResponse>, Status> {
        let reader = self.0.reader(&request)?;
        let backend = &self.0.backend;
        let consistency = request.get_ref().consistency();
        let local = consistency == v1::Consistency::Local;
        if !local {
            backend.require_leader()?; // only the leader has the nodes' reports
        }

        let state = state(&**backend, consistency).await?;
        let (knows_quorum, age) = backend.quorum();

        // A successful linearizable read already proves that there is a quorum.
        let has_quorum = knows_quorum || !local;
        let consistency = if local {
            v1::Consistency::Local
        } else {
            v1::Consistency::Linearizable
        };
        let mut shown = state_to_pb(&state, reader);
        for (ip, availability) in shown
            .floating_ips
            .iter_mut()
            .zip(availability_to_pb(&state, backend.now()))
        {
            ip.availability = Some(availability);
        }

        backend.refresh_upstreams(&mut shown.upstreams).await;
        Ok(Response::new(v1::GetStateResponse {
            revision: state.revision.0,
            state: Some(shown),
            consistency: consistency.into(),
            has_quorum,
            quorum_age_ms: age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            health: Some(backend.health().await),
        }))
    }

    type WatchStream = ReceiverStream<Result<v1::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let reader = self.0.reader(&request)?;
        let messages = watch::start(&self.0, request.into_inner(), reader).await?;
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::ExplainResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let ip = floating_ip(
            &self.0.backend.local_state(),
            &request.get_ref().floating_ip,
        )?;
        let explanation = self
            .0
            .backend
            .explain(ip, request.get_ref().consistency())
            .await?;
        Ok(Response::new(v1::ExplainResponse {
            explanation: Some(explanation),
        }))
    }
}
