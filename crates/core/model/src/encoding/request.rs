//! Request ids and the revisions of objects.

use super::fields::{read_name, required, write_name};
use super::wire::object_revision::Object;
use super::{DecodeError, wire};
use crate::ids::Revision;
use crate::request::{CallDigest, Precondition, RequestId, StateObject};

pub(super) fn write_digest(id: Option<&RequestId>) -> Vec<u8> {
    id.and_then(|id| id.digest)
        .map(|digest| digest.0.to_vec())
        .unwrap_or_default()
}

pub(super) fn read_id(id: String, digest: &[u8]) -> Result<RequestId, DecodeError> {
    let id = RequestId::new(id)
        .ok_or_else(|| DecodeError::invalid("request_id", "it must have 1 to 64 bytes"))?;
    if digest.is_empty() {
        return Ok(id);
    }
    let digest = digest
        .try_into()
        .map_err(|_| DecodeError::invalid("digest", "it must have 16 bytes"))?;
    Ok(id.with_digest(Some(CallDigest(digest))))
}

pub(super) fn write_revision(
    (object, revision): (&StateObject, &Revision),
) -> wire::ObjectRevision {
    let object = match object {
        StateObject::Spec => Object::Spec(true),
        StateObject::FloatingIp(name) => Object::FloatingIp(write_name(name)),
        StateObject::Upstream(name) => Object::Upstream(write_name(name)),
    };
    wire::ObjectRevision {
        revision: revision.0,
        object: Some(object),
    }
}

pub(super) fn read_revision(
    entry: wire::ObjectRevision,
) -> Result<(StateObject, Revision), DecodeError> {
    let object = match required(entry.object, "object")? {
        Object::Spec(true) => StateObject::Spec,
        Object::Spec(false) => return Err(DecodeError::invalid("spec", "it must be true")),
        Object::FloatingIp(name) => StateObject::FloatingIp(read_name(name, "floating_ip")?),
        Object::Upstream(name) => StateObject::Upstream(read_name(name, "upstream")?),
    };
    Ok((object, Revision(entry.revision)))
}

pub(super) fn read_precondition(entry: wire::ObjectRevision) -> Result<Precondition, DecodeError> {
    read_revision(entry).map(|(object, revision)| Precondition { object, revision })
}
