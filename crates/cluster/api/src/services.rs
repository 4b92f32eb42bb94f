//! The gRPC services. They validate requests, convert them to model types, and delegate to the
//! node.

mod callers;
mod cluster;
mod context;
mod drills;
mod maintenance;
mod membership;
mod mutation;
mod operations;
mod sessions;
mod watch;

use crate::MESSAGE_BYTES_MAX;
use crate::backend::ApiBackend;
use crate::caller::CallerCheck;
use crate::hub::WatchHub;
use crate::v1::cluster_service_server::ClusterServiceServer;
use crate::v1::drill_service_server::DrillServiceServer;
use crate::v1::maintenance_service_server::MaintenanceServiceServer;
use crate::v1::membership_service_server::MembershipServiceServer;
use crate::v1::operation_service_server::OperationServiceServer;
use crate::v1::session_service_server::SessionServiceServer;
use context::Context;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tonic::service::Routes;

/// Returns all services of `twinsite.v1`, backed by a node.
pub(crate) fn services(backend: Arc<dyn ApiBackend>, hub: WatchHub, caller: CallerCheck) -> Routes {
    let context = Context {
        backend,
        hub,
        caller,
        watchers: Arc::new(Semaphore::new(watch::WATCHERS_MAX)),
        spec_check: Arc::default(),
    };

    let limit = MESSAGE_BYTES_MAX;
    let cluster = ClusterServiceServer::new(cluster::Service(context.clone()));
    let operations = OperationServiceServer::new(operations::Service(context.clone()));
    let maintenance = MaintenanceServiceServer::new(maintenance::Service(context.clone()));
    let sessions = SessionServiceServer::new(sessions::Service(context.clone()));
    let drills = DrillServiceServer::new(drills::Service(context.clone()));
    let membership = MembershipServiceServer::new(membership::Service(context));
    Routes::new(cluster.max_encoding_message_size(limit))
        .add_service(operations)
        .add_service(maintenance.max_decoding_message_size(limit))
        .add_service(sessions.max_encoding_message_size(limit))
        .add_service(drills)
        .add_service(membership)
}

#[cfg(test)]
mod tests {
    use super::context::page;

    #[test]
    fn pages_cover_a_list_once() {
        let of = |size, after| page([9, 3, 5].into_iter(), |id| *id, size, after);
        assert_eq!(of(0, 0), (vec![9, 3, 5], 0));
        assert_eq!([of(2, 0), of(2, 5)], [(vec![3, 5], 5), (vec![9], 0)]);
        assert_eq!(of(3, 0), (vec![3, 5, 9], 0));
    }
}
