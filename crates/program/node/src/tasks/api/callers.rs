//! Rejects valid certificates that have lost their permissions: withdrawn ones, and on the public
//! API those of removed nodes. A removed node may still report a release to its peers; `peer`
//! decides that.

use crate::tasks::Raft;
use rustls_pki_types::CertificateDer;
use tonic::service::Interceptor;
use tonic::{Request, Status};
use twinsite_api::{ApiError, ErrorReason};
use twinsite_consensus::RefusalKind;
use twinsite_model::{ClusterName, Exclusion, Principal};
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
    pub(crate) fn caller(
        &self,
        certificates: &[CertificateDer<'_>],
    ) -> Result<Principal, ApiError> {
        self.raft
            .membership_check()
            .check_chain(certificates)
            .map_err(|it| self.denied(it, certificates))?;
        match caller(&self.cluster, certificates)? {
            // It is excluded only when it has left the Raft membership, but its rights end before
            // that.
            Principal::Node(node) if self.raft.is_retired(node) => {
                Err(self.denied(Exclusion::Removed(node), certificates))
            }
            holder => Ok(holder),
        }
    }

    /// Checks every call to one port. Both ports use this one type, so that the server is compiled
    /// once.
    pub(crate) fn interceptor(self, port: Port) -> impl Interceptor + Clone {
        move |request: Request<()>| -> Result<Request<()>, Status> {
            if matches!(port, Port::Api) && !twinsite_api::is_grpc(request.metadata().as_ref()) {
                // the routes check HTTP/JSON calls before their bodies, and answer in that form
                return Ok(request);
            }

            let certificates = request.peer_certs().unwrap_or_default();
            match (
                port,
                self.raft.membership_check().check_chain(&certificates),
            ) {
                (_, Ok(())) | (Port::Peer, Err(Exclusion::Removed(_))) => Ok(request),
                (Port::Peer, Err(exclusion)) => {
                    let status = Status::permission_denied(exclusion.to_string());
                    Err(RefusalKind::CertificateWithdrawn.mark(status))
                }
                (Port::Api, Err(exclusion)) => Err(self.denied(exclusion, &certificates).into()),
            }
        }
    }

    fn denied(&self, exclusion: Exclusion, certificates: &[CertificateDer<'_>]) -> ApiError {
        let consequence = match (&exclusion, caller(&self.cluster, certificates)) {
            (Exclusion::Removed(_), _) => "its certificate is no longer accepted",
            // A node that forwards a call passes this text on to its own caller.
            (Exclusion::Withdrawn { .. }, Ok(Principal::Node(_))) => {
                "its node is cut off; call another node, with a person's client file"
            }
            (Exclusion::Withdrawn { .. }, _) => {
                "run `twinsite credentials issue` on the host that has the cluster's folder to \
                 issue a new one"
            }
        };
        ApiError::new(
            ErrorReason::PermissionDenied,
            format!("{exclusion}: {consequence}"),
        )
    }
}
