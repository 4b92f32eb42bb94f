//! Rejects valid certificates that have lost their permissions: withdrawn ones, and on the public API those
//! of removed nodes. A removed node may still report a release to its peers; `peer` decides that.

use crate::tasks::Raft;
use rustls_pki_types::CertificateDer;
use tonic::service::Interceptor;
use tonic::{Request, Status};
use twinsite_api::{ApiError, ErrorReason};
use twinsite_model::{ClusterName, NodeId, Principal, State};
use twinsite_node_config::certificate_status::serial;
use twinsite_node_config::identity::caller;

/// A gRPC port of a node.
#[derive(Clone, Copy)]
pub(crate) enum Port {
    Peer,
    Api,
}

/// Authorises the callers of one server.
#[derive(Clone)]
pub(crate) struct CallerAuthoriser {
    cluster: ClusterName,
    raft: Raft,
}

impl CallerAuthoriser {
    /// Checks callers against the state that this node has applied.
    pub(crate) fn new(cluster: ClusterName, raft: Raft) -> Self {
        Self { cluster, raft }
    }

    /// Returns the principal of the caller's certificate, if it may call the public API.
    pub(crate) fn caller(&self, certificates: &[CertificateDer<'_>]) -> Result<Principal, ApiError> {
        not_withdrawn(&self.raft.state(), certificates)?;
        let holder = caller(&self.cluster, certificates)?;
        not_removed(&holder, |node| self.raft.is_retired(node))?;
        Ok(holder)
    }

    /// Whether the caller is a member that may own addresses.
    pub(crate) fn may_own(&self, certificates: &[CertificateDer<'_>]) -> bool {
        let Ok(Principal::Node(node)) = self.caller(certificates) else { return false };
        self.raft
            .state()
            .spec
            .as_ref()
            .and_then(|spec| spec.node(node))
            .is_some_and(|node| node.kind.may_own())
    }

    /// Checks every call to one port. Both ports use this one type, so that the server is compiled once.
    pub(crate) fn interceptor(self, port: Port) -> impl Interceptor + Clone {
        move |request: Request<()>| -> Result<Request<()>, Status> {
            if matches!(port, Port::Api) && !twinsite_api::is_grpc(request.metadata().as_ref()) {
                return Ok(request); // the routes check HTTP/JSON calls before their bodies, and answer in that form
            }
            let certificates = request.peer_certs().unwrap_or_default();
            let valid = not_withdrawn(&self.raft.state(), &certificates);
            match port {
                Port::Peer => valid.map_err(|error| Status::permission_denied(error.message))?,
                Port::Api => {
                    valid?;
                    // Health and reflection accept any certificate of the authority.
                    if let Ok(holder) = caller(&self.cluster, &certificates) {
                        not_removed(&holder, |node| self.raft.is_retired(node))?;
                    }
                }
            }
            Ok(request)
        }
    }
}

fn not_withdrawn(state: &State, certificates: &[CertificateDer<'_>]) -> Result<(), ApiError> {
    if state.withdrawn_certificates.is_empty() {
        return Ok(()); // fast path: the usual case, and every peer message passes here
    }
    let Some(serial) = certificates.first().and_then(serial) else { return Ok(()) };
    let Some(withdrawal) = state.withdrawn_certificates.get(&serial) else { return Ok(()) };
    let problem = format!(
        "certificate {serial} was withdrawn by {}: run `twinsite credentials issue` on the host that has the cluster's folder to issue a new one",
        withdrawal.by
    );
    Err(ApiError::new(ErrorReason::PermissionDenied, problem))
}

fn not_removed(holder: &Principal, is_removed: impl Fn(NodeId) -> bool) -> Result<(), ApiError> {
    match holder {
        Principal::Node(node) if is_removed(*node) => {
            let problem =
                format!("node {node} was removed from the cluster: its certificate is no longer accepted");
            Err(ApiError::new(ErrorReason::PermissionDenied, problem))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls_pki_types::pem::PemObject;
    use twinsite_model::{PersonName, Role, WallTime, Withdrawal};
    use twinsite_pki::CertificateAuthority;

    #[test]
    fn withdrawal_affects_only_that_certificate() {
        let authority = CertificateAuthority::new(&ClusterName::new("meet").unwrap()).unwrap();
        let certificate = || {
            let ada = authority.person(Role::Admin, &PersonName::new("ada").unwrap()).unwrap();
            CertificateDer::from_pem_slice(ada.certificate.as_bytes()).unwrap()
        };
        let (stolen, new) = (certificate(), certificate());
        let mut state = State::default();
        assert_eq!(not_withdrawn(&state, std::slice::from_ref(&stolen)), Ok(()));
        let withdrawal = Withdrawal { since: WallTime(1), by: "admin bob".to_owned(), reason: String::new() };
        state.withdrawn_certificates.insert(serial(&stolen).unwrap(), withdrawal);
        assert_eq!(not_withdrawn(&state, &[new]), Ok(()));
        let refused = not_withdrawn(&state, &[stolen]).unwrap_err();
        assert_eq!(refused.reason, ErrorReason::PermissionDenied);
        assert!(refused.message.contains("withdrawn by admin bob"), "{refused}");
    }

    #[test]
    fn the_public_api_rejects_a_removed_node() {
        let is_removed = |node| node == NodeId(6);
        assert_eq!(not_removed(&Principal::Node(NodeId(5)), is_removed), Ok(()));
        let refused = not_removed(&Principal::Node(NodeId(6)), is_removed).unwrap_err();
        assert!(refused.message.contains("node 6 was removed"), "{refused}");
    }
}
