//! The gRPC services. They validate requests, convert them to model types, and delegate to the node.

mod cluster;
mod drills;
mod maintenance;
mod membership;
mod operations;
mod sessions;

use crate::MESSAGE_BYTES_MAX;
use crate::backend::{ApiBackend, Mutation};
use crate::error::{ApiError, ErrorReason};
use crate::hub::WatchHub;
use crate::v1;
use crate::v1::cluster_service_server::ClusterServiceServer;
use crate::v1::drill_service_server::DrillServiceServer;
use crate::v1::maintenance_service_server::MaintenanceServiceServer;
use crate::v1::membership_service_server::MembershipServiceServer;
use crate::v1::operation_service_server::OperationServiceServer;
use crate::v1::session_service_server::SessionServiceServer;
use rustls_pki_types::CertificateDer;
use std::str::FromStr;
use std::sync::Arc;
use tonic::service::Routes;
use tonic::{Request, Status};
use twinsite_model::{FloatingIpName, Principal, RequestId, Revision, Role, State};

/// Identifies the caller from the certificates of the connection.
pub type CallerCheck = Arc<dyn Fn(&[CertificateDer<'static>]) -> Result<Principal, ApiError> + Send + Sync>;

/// State shared by all services.
#[derive(Clone)]
struct Context {
    backend: Arc<dyn ApiBackend>,
    hub: WatchHub,
    caller: CallerCheck,
}

/// Returns all services of `twinsite.v1`, backed by a node.
pub fn services(backend: Arc<dyn ApiBackend>, hub: WatchHub, caller: CallerCheck) -> Routes {
    let context = Context { backend, hub, caller };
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

impl Context {
    /// Checks that the caller has the `needed` role. Returns its identity and address, as the journal records
    /// them. Every call needs a certificate, even a read.
    fn caller<T>(&self, request: &Request<T>, needed: Role) -> Result<String, Status> {
        let certificates = request.peer_certs();
        let certificates = certificates.as_ref().map_or(&[][..], |certificates| certificates.as_slice());
        let holder = (self.caller)(certificates)?;
        if holder.role() < needed {
            let problem = format!("{holder} may not do this: a certificate with role {needed} is required");
            return Err(ApiError::new(ErrorReason::PermissionDenied, problem).into());
        }
        Ok(request
            .remote_addr()
            .map_or_else(|| holder.to_string(), |from| format!("{holder} from {}", from.ip())))
    }
}

/// Checks that a caller is still authorised.
type AuthorisationCheck = Box<dyn Fn() -> Result<(), ApiError> + Send>;

impl Context {
    /// Returns a check for long-running calls, because a certificate can be withdrawn during the call.
    fn still_allowed<T>(&self, request: &Request<T>) -> AuthorisationCheck {
        let (caller, certificates) = (Arc::clone(&self.caller), request.peer_certs().unwrap_or_default());
        Box::new(move || caller(&certificates).map(drop))
    }
}

/// Returns the state for a read: confirmed by a quorum, or local to this node.
async fn state(backend: &dyn ApiBackend, consistency: v1::Consistency) -> Result<Arc<State>, ApiError> {
    match consistency {
        v1::Consistency::Local => Ok(backend.local_state()),
        v1::Consistency::Unspecified | v1::Consistency::Linearizable => backend.linearizable().await,
    }
}

fn invalid(message: impl Into<String>) -> Status {
    ApiError::new(ErrorReason::InvalidArgument, message).into()
}

fn parsed<T: FromStr>(field: &str, text: &str) -> Result<T, Status>
where
    T::Err: std::fmt::Display,
{
    text.parse().map_err(|error| invalid(format!("{field}: {error}")))
}

fn mutation(given: Option<v1::Mutation>) -> Result<Mutation, Status> {
    let given = given.unwrap_or_default();
    let request = if given.request_id.is_empty() {
        None
    } else {
        let id = RequestId::new(given.request_id);
        Some(id.ok_or_else(|| invalid("mutation.request_id: too long; use a UUID"))?)
    };
    Ok(Mutation { request, expected_revision: given.expected_revision.map(Revision) })
}

/// Resolves the name of a floating IP. An empty name selects the only one.
fn floating_ip(state: &State, name: &str) -> Result<FloatingIpName, Status> {
    let Some(spec) = &state.spec else {
        return Err(ApiError::new(ErrorReason::NoSpec, "the cluster has no specification yet").into());
    };
    if !name.is_empty() {
        let name: FloatingIpName = parsed("floating_ip", name)?;
        return if spec.floating_ip(&name).is_some() {
            Ok(name)
        } else {
            Err(ApiError::new(ErrorReason::UnknownFloatingIp, format!("there is no floating IP `{name}`"))
                .into())
        };
    }
    match spec.floating_ips.as_slice() {
        [only] => Ok(only.name.clone()),
        [] => {
            Err(ApiError::new(ErrorReason::UnknownFloatingIp, "the specification has no floating IP").into())
        }
        several => {
            let names: Vec<_> = several.iter().map(|ip| ip.name.as_str()).collect();
            Err(invalid(format!("floating_ip: name one of {}", names.join(", "))))
        }
    }
}
