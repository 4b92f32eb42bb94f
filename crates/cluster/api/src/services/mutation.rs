//! Reads the `mutation` of a request, and binds its request id to the call.

use super::callers::head;
use super::context::{Context, invalid, parsed, role};
use crate::backend::Mutation;
use crate::raw::CALL_ID;
use crate::v1;
use tonic::{Request, Status};
use twinsite_model::{CallDigest, Precondition, RequestId, Revision, Role, StateObject};

/// The request of a call that changes the state.
pub(super) trait ChangeRequest: prost::Message {
    /// Name of the message. It is part of stored digests.
    const NAME: &'static str;

    fn take_mutation(&mut self) -> Option<v1::Mutation>;
}

/// Marks the requests of a service that have a `mutation`.
macro_rules! change_requests {
    ($($request:ident),+ $(,)?) => {$(
        impl $crate::services::mutation::ChangeRequest for v1::$request {
            const NAME: &'static str = stringify!($request);

            fn take_mutation(&mut self) -> Option<v1::Mutation> {
                self.mutation.take()
            }
        }
    )+};
}

pub(super) use change_requests;

impl Context {
    /// Authorises a change. Returns the caller's description, the mutation and the rest of the
    /// request.
    pub(super) fn change<T: ChangeRequest>(
        &self,
        request: Request<T>,
        needed: Role,
    ) -> Result<(String, Mutation, T), Status> {
        let head = head(&request);
        let mut message = request.into_inner();
        let given = message.take_mutation().unwrap_or_default();
        let (caller, mutation) =
            self.mutation(&head, needed, given, T::NAME, &message.encode_to_vec())?;
        Ok((caller, mutation, message))
    }

    /// The digest omits the expected revisions, so that a caller may read the state again before it
    /// retries.
    fn mutation(
        &self,
        head: &Request<()>,
        needed: Role,
        given: v1::Mutation,
        method: &str,
        content: &[u8],
    ) -> Result<(String, Mutation), Status> {
        let caller = self.authorise(head, role(needed, given.dry_run))?;
        let request = if given.request_id.is_empty() {
            head.metadata()
                .get(CALL_ID)
                .and_then(|id| RequestId::new(id.to_str().ok()?))
        } else {
            let too_long = || invalid("mutation.request_id", "longer than 64 bytes; use a UUID");
            Some(RequestId::new(given.request_id.as_str()).ok_or_else(too_long)?)
        };

        let digest = CallDigest::of(&caller.principal.to_string(), method, content);
        let mutation = Mutation {
            request: request.map(|id| id.with_digest(Some(digest))),
            expected_revision: given.expected_revision.map(Revision),
            preconditions: preconditions(&given)?,
            dry_run: given.dry_run,
        };
        Ok((caller.description, mutation))
    }
}

fn preconditions(given: &v1::Mutation) -> Result<Vec<Precondition>, Status> {
    let mut found = Vec::new();
    let mut require = |object, revision| {
        found.push(Precondition {
            object,
            revision: Revision(revision),
        });
    };
    if let Some(revision) = given.expected_spec_revision {
        require(StateObject::Spec, revision);
    }

    for (name, revision) in &given.expected_floating_ip_revisions {
        require(
            StateObject::FloatingIp(parsed("mutation.expected_floating_ip_revisions", name)?),
            *revision,
        );
    }

    for (name, revision) in &given.expected_upstream_revisions {
        require(
            StateObject::Upstream(parsed("mutation.expected_upstream_revisions", name)?),
            *revision,
        );
    }

    Ok(found)
}
