//! Checks that precede every command, and the records behind them: request ids and the revisions of
//! objects.
//!
//! An *object* is the specification, a floating IP or an upstream. A caller names the revisions
//! that it has read, so that its command fails after a concurrent change.
//!
//! The digest of a request id identifies the call, and so tells a retry from a reused id.

use super::Admission;
use super::refusal::Refusal;
use crate::command::Proposal;
use crate::event::Event;
use crate::format::Format;
use crate::ids::Revision;
use crate::request::{Precondition, RequestId, StateObject};
use crate::spec::ClusterSpec;
use crate::state::shared_map::SharedMap;
use crate::state::{REQUESTS_MAX, State};
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// Returns the revision at which a request with this id was applied, if it is still retained.
    pub fn request(&self, id: &RequestId) -> Option<Revision> {
        self.request_record(id).map(|(_, revision)| *revision)
    }

    /// Returns the revision at which the same call was applied. Fails if another call used the id.
    pub fn earlier_call(&self, id: &RequestId) -> Result<Option<Revision>, Refusal> {
        let Some((known, revision)) = self.request_record(id) else {
            return Ok(None);
        };
        match known.digest.zip(id.digest) {
            Some((known, given)) if known != given => Err(Refusal::RequestIdReused(*revision)),
            _ => Ok(Some(*revision)),
        }
    }

    fn request_record(&self, id: &RequestId) -> Option<&(RequestId, Revision)> {
        self.requests
            .iter()
            .find(|(known, _)| known.as_str() == id.as_str())
    }

    /// Returns the revision at which an object last changed; 0 for an object that does not exist.
    pub fn revision_of(&self, object: &StateObject) -> Revision {
        match object {
            StateObject::Spec => self.spec_revision,
            other => self
                .object_revisions
                .get(other)
                .copied()
                .unwrap_or(Revision(0)),
        }
    }

    /// Checks the request id, the required format and the expected revisions. A request that was
    /// applied before is recognised first, because its own effect has outdated the revisions that
    /// it expects.
    ///
    /// The caller executes the command only for `Admission::New`.
    pub(super) fn admit(&self, format: Format, proposal: &Proposal) -> Result<Admission, Refusal> {
        if let Some(id) = &proposal.request
            && let Some(revision) = self.earlier_call(id)?
        {
            return Ok(Admission::Repeated(revision));
        }

        self.check_format(format, &proposal.command)?;

        if let Some(expected) = proposal.expected_revision
            && expected != self.revision
        {
            return Err(Refusal::RevisionMismatch {
                expected,
                actual: self.revision,
            });
        }

        for Precondition { object, revision } in &proposal.preconditions {
            let actual = self.revision_of(object);
            if actual != *revision {
                return Err(Refusal::ObjectChanged {
                    object: object.clone(),
                    expected: *revision,
                    actual,
                });
            }
        }

        Ok(Admission::New)
    }

    pub(super) fn remember_request(&mut self, request: RequestId) {
        let requests = Arc::make_mut(&mut self.requests);
        if requests.len() >= REQUESTS_MAX {
            requests.pop_front();
        }

        let digest = if self.format.stores_request_digests() {
            request.digest
        } else {
            None
        };
        requests.push_back((request.with_digest(digest), self.revision));
    }

    /// Sets the revision of each object that the last command changed. `former` is the
    /// specification before that command, and `self.revision` must already be the command's
    /// revision. An object has changed if its settings differ, or if one of `events` concerns it.
    /// The preconditions of later requests are compared with these revisions.
    pub(super) fn record_object_revisions(
        &mut self,
        former: Option<&Arc<ClusterSpec>>,
        events: &[Event],
    ) {
        if !self.format.stores_object_revisions() {
            return;
        }
        let Some(spec) = self.spec.clone() else {
            return;
        };

        // The table is empty right after the format was raised. Without a former specification,
        // every object counts as changed and gets a revision.
        let former = if self.object_revisions.is_empty() {
            None
        } else {
            former
        };
        let is_same_spec = former.is_some_and(|former| Arc::ptr_eq(former, &spec));
        if !is_same_spec {
            self.object_revisions =
                self.revisions_after_spec_change(former.map(Arc::as_ref), &spec);
        }

        for event in events {
            let object = match event {
                Event::VerdictChanged { upstream, .. }
                | Event::AnnouncedChanged { upstream, .. } => {
                    Some(StateObject::Upstream(upstream.clone()))
                }
                // An outage names an address, but does not change it.
                Event::OutageRecorded(_) => None,
                other => other.floating_ip().cloned().map(StateObject::FloatingIp),
            };
            // An object outside the specification has no entry, and keeps revision 0.
            if let Some(revision) = object.and_then(|object| self.object_revisions.get_mut(&object))
            {
                *revision = self.revision;
            }
        }
    }

    fn revisions_after_spec_change(
        &self,
        former: Option<&ClusterSpec>,
        spec: &ClusterSpec,
    ) -> SharedMap<StateObject, Revision> {
        let entry = |object: StateObject, is_unchanged: bool| {
            let revision = if is_unchanged {
                self.revision_of(&object)
            } else {
                self.revision
            };
            (object, revision)
        };

        let known: BTreeMap<_, _> = former
            .iter()
            .flat_map(|spec| &spec.upstreams)
            .map(|upstream| (&upstream.name, upstream))
            .collect();
        let upstreams = spec.upstreams.iter().map(|upstream| {
            entry(
                StateObject::Upstream(upstream.name.clone()),
                known.get(&upstream.name) == Some(&upstream),
            )
        });

        let ips = spec.floating_ips.with_spares().iter().map(|ip| {
            let known = former.and_then(|spec| spec.floating_ip(&ip.name));
            entry(StateObject::FloatingIp(ip.name.clone()), known == Some(ip))
        });
        ips.chain(upstreams).collect()
    }
}
