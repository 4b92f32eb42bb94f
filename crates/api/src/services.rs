//! The gRPC services. They validate requests, convert them to model types, and delegate to the node.

mod callers;
mod cluster;
mod drills;
mod maintenance;
mod membership;
mod mutation;
mod operations;
mod sessions;
mod watch;

use crate::MESSAGE_BYTES_MAX;
use crate::backend::ApiBackend;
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
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use tokio::sync::{Mutex, Semaphore};
use tonic::Status;
use tonic::service::Routes;
use twinsite_model::{FloatingIpName, Principal, Role, State};

/// Identifies the caller from the certificates of the connection.
pub type CallerCheck = Arc<dyn Fn(&[CertificateDer<'static>]) -> Result<Principal, ApiError> + Send + Sync>;

/// State shared by all services.
#[derive(Clone)]
struct Context {
    backend: Arc<dyn ApiBackend>,
    hub: WatchHub,
    caller: CallerCheck,
    /// One permit for each watch that the node may still accept.
    watchers: Arc<Semaphore>,
    /// Held while a specification is only checked. Any viewer may ask for that, and a parsed one can be large.
    spec_check: Arc<Mutex<()>>,
}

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

/// Returns the state for a read: confirmed by a quorum, or local to this node.
async fn state(backend: &dyn ApiBackend, consistency: v1::Consistency) -> Result<Arc<State>, ApiError> {
    match consistency {
        v1::Consistency::Local => Ok(backend.local_state()),
        v1::Consistency::Unspecified | v1::Consistency::Linearizable => backend.linearizable().await,
    }
}

fn invalid(field: &str, problem: impl Display) -> Status {
    ApiError::invalid_field(field, problem).into()
}

/// Maximum length of the reason for a change, in bytes. The state retains many of them.
const REASON_BYTES_MAX: usize = 4_096;

/// Shortens a reason to its limit. A pause must not fail because of its comment.
fn shortened(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

fn parsed<T: FromStr>(field: &str, text: &str) -> Result<T, Status>
where
    T::Err: Display,
{
    text.parse().map_err(|error| invalid(field, error))
}

/// Returns the role that a call needs. A dry run is read-only.
const fn role(of_change: Role, dry_run: bool) -> Role {
    if dry_run { Role::Viewer } else { of_change }
}

/// Returns one page of a list, and the value of `after` for the next page. Without paging, the list keeps its order.
fn page<T>(items: impl Iterator<Item = T>, id: fn(&T) -> u64, size: u32, after: u64) -> (Vec<T>, u64) {
    let mut items: Vec<_> = items.filter(|item| id(item) > after).collect();
    if size > 0 || after > 0 {
        items.sort_unstable_by_key(id);
    }
    if size == 0 || items.len() <= size as usize {
        return (items, 0);
    }
    items.truncate(size as usize);
    let next = items.last().map_or(0, id);
    (items, next)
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
            Err(invalid("floating_ip", format!("name one of {}", names.join(", "))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::page;

    #[test]
    fn pages_cover_a_list_once() {
        let of = |size, after| page([9, 3, 5].into_iter(), |id| *id, size, after);
        assert_eq!(of(0, 0), (vec![9, 3, 5], 0));
        assert_eq!([of(2, 0), of(2, 5)], [(vec![3, 5], 5), (vec![9], 0)]);
        assert_eq!(of(3, 0), (vec![3, 5, 9], 0));
    }
}
