//! Identifies the caller of a request, and checks its role.

use super::context::Context;
use crate::caller::ForwardedCaller;
use crate::error::{ApiError, ErrorReason, LeaderHint};
use tonic::{Request, Status};
use twinsite_model::node_as_author;
use twinsite_model::{Principal, Role};

/// An authorised caller.
pub(super) struct Caller {
    pub(super) principal: Principal,
    /// The principal and its address, as the journal records them.
    pub(super) description: String,
}

impl Context {
    /// Checks that the caller has the `needed` role, and returns its description.
    pub(super) fn caller<T>(&self, request: &Request<T>, needed: Role) -> Result<String, Status> {
        Ok(self.authorise(&head(request), needed)?.description)
    }

    /// Checks that the caller may read, and returns its role.
    pub(super) fn reader<T>(&self, request: &Request<T>) -> Result<Role, Status> {
        let caller = self.authorise(&head(request), Role::Viewer)?;
        Ok(caller.principal.role())
    }

    /// Checks that the caller may try a specification on the hosts. The result reveals their files,
    /// so it is for admins, and for voters.
    pub(super) fn may_try_spec<T>(&self, request: &Request<T>) -> Result<(), ApiError> {
        let head = head(request);
        let caller = self.authorise(&head, Role::Viewer)?.principal;
        let state = self.backend.local_state();
        let votes = |id| {
            state
                .spec
                .as_ref()
                .and_then(|spec| spec.node(id))
                .is_some_and(|node| node.kind.votes())
        };
        match caller {
            Principal::Node(id) if votes(id) => Ok(()),
            _ => self.authorise(&head, Role::Admin).map(drop),
        }
    }

    /// Checks that the caller has the `needed` role. Every call needs a certificate, even a read.
    pub(super) fn authorise(
        &self,
        request: &Request<()>,
        needed: Role,
    ) -> Result<Caller, ApiError> {
        let mut principal = (self.caller)(&request.peer_certs().unwrap_or_default())?;
        let mut address = request.remote_addr().map(|address| address.ip());
        if let Some(forwarded) = ForwardedCaller::read(request.metadata()) {
            self.may_forward(&principal, needed)?;
            principal = (self.caller)(&[forwarded.certificate])?;
            address = forwarded.address;
        }

        if principal.role() < needed {
            let problem = format!(
                "{principal} may not do this: a certificate with role {needed} is required"
            );
            return Err(ApiError::new(ErrorReason::PermissionDenied, problem));
        }

        let state = self.backend.local_state();
        let node = if let Principal::Node(id) = principal {
            state.spec.as_ref().and_then(|it| it.node(id))
        } else {
            None
        };
        let name = node.map_or_else(|| principal.to_string(), |node| node_as_author(&node.name));
        let description = address.map_or_else(|| name.clone(), |ip| format!("{name} from {ip}"));
        Ok(Caller {
            principal,
            description,
        })
    }

    /// Checks that the sender may call in another's name. A voter could become the leader, so it
    /// gains no rights by that. A node without a vote stays within its own role.
    fn may_forward(&self, sender: &Principal, needed: Role) -> Result<(), ApiError> {
        let Principal::Node(sender_id) = sender else {
            let problem = format!("{sender} may not forward calls: only nodes do that");
            return Err(ApiError::new(ErrorReason::PermissionDenied, problem));
        };

        let state = self.backend.local_state();
        let node = |id| state.spec.as_ref().and_then(|spec| spec.node(id));
        if needed <= sender.role() || node(*sender_id).is_some_and(|node| node.kind.votes()) {
            return Ok(());
        }

        let me = node(self.backend.me().0);
        Err(ApiError::not_leader(me.map(|me| LeaderHint {
            node: me.id,
            name: me.name.to_string(),
            api: me.api,
        })))
    }
}

/// Returns a request without its message, so that the checks are compiled once for all calls.
pub(super) fn head<T>(request: &Request<T>) -> Request<()> {
    Request::from_parts(request.metadata().clone(), request.extensions().clone(), ())
}
