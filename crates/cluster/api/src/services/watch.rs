//! One watch: its starting point, its filter, and the task that feeds it.

use super::context::{Context, floating_ip, invalid};
use crate::backend::ApiBackend;
use crate::convert::state_to_pb;
use crate::descriptors::kind_number_of;
use crate::error::{ApiError, ErrorReason};
use crate::hub::{RevisionEvents, WatchSubscription};
use crate::v1;
use crate::v1::watch_response::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use twinsite_model::{FloatingIpName, Revision, Role, State};

/// Maximum number of concurrent watches at one node.
pub(super) const WATCHERS_MAX: usize = 2_000;
/// Time without a message after which a watch sends a bookmark.
const BOOKMARK_AFTER: Duration = Duration::from_secs(1);
/// Capacity of one watcher's queue. Beyond it, the hub tracks the watcher's lag.
const QUEUE: usize = 16;
/// Send timeout after which a blocked watcher is closed.
const STUCK_AFTER: Duration = Duration::from_secs(10);

type Item = Result<v1::WatchResponse, Status>;

/// Validates a request, and starts the task that streams its messages.
pub(super) async fn start(
    context: &Context,
    request: v1::WatchRequest,
    reader: Role,
) -> Result<mpsc::Receiver<Item>, Status> {
    let backend = Arc::clone(&context.backend);
    let filter = EventFilter::of(&request, &backend.local_state())?;
    let needs_quorum = request.consistency() != v1::Consistency::Local;
    if needs_quorum && !backend.quorum().0 {
        return Err(backend.no_quorum().into());
    }

    let from = (request.from_revision > 0).then_some(Revision(request.from_revision));
    // This node may only lag behind, so a confirmed state decides.
    if from.is_some() && check_position(&backend.local_state(), &request).is_err() {
        check_position(&*backend.linearizable().await?, &request)?;
    }

    let permit = Arc::clone(&context.watchers)
        .try_acquire_owned()
        .map_err(|_| {
            ApiError::new(
                ErrorReason::Busy,
                format!("this node has {WATCHERS_MAX} watchers: watch at another node"),
            )
        })?;
    let (snapshot, changes) = context.hub.subscribe(from)?;
    let first = snapshot.map(|state| Message::Snapshot(state_to_pb(&state, reader)));
    let (sender, receiver) = mpsc::channel(QUEUE + 1);

    // The last slot is reserved, so that even a watcher with a full queue gets the reason for its
    // end.
    let last_slot = sender.clone().try_reserve_owned();
    let mut watcher = Watcher {
        backend,
        changes,
        filter,
        needs_quorum,
        sender,
    };

    tokio::spawn(async move {
        if let (Err(error), Ok(slot)) = (watcher.feed(first).await, last_slot) {
            slot.send(Err(error.into()));
        }
        drop(permit);
    });
    Ok(receiver)
}

/// Checks that the starting point of a watch belongs to the history of a state.
fn check_position(state: &State, request: &v1::WatchRequest) -> Result<(), ApiError> {
    let revision = state.revision.0;
    let generation = state.generation.0;
    let problem = if request.generation != 0 && request.generation != generation {
        format!(
            "the cluster is in generation {generation}, not in {}",
            request.generation
        )
    } else if request.from_revision > revision {
        format!(
            "the cluster has no revision {}, its newest is {revision}",
            request.from_revision
        )
    } else {
        return Ok(());
    };

    let error = ApiError::new(
        ErrorReason::UnknownRevision,
        format!("{problem}: watch from 0"),
    );
    Err(error
        .with("revision", revision)
        .with("generation", generation))
}

/// Selects the events of a watch. Kinds are field numbers of `Event`.
struct EventFilter {
    kinds: BTreeSet<u32>,
    excluded_kinds: BTreeSet<u32>,
    floating_ips: BTreeSet<FloatingIpName>,
}

impl EventFilter {
    fn of(request: &v1::WatchRequest, state: &State) -> Result<Self, Status> {
        let numbers = |field: &str, kinds: &[String]| -> Result<_, Status> {
            kinds
                .iter()
                .map(|kind| kind_number_of(kind).map_err(|problem| invalid(field, problem)))
                .collect()
        };
        let floating_ips = request
            .floating_ips
            .iter()
            .map(|name| floating_ip(state, name));
        Ok(Self {
            kinds: numbers("kinds", &request.kinds)?,
            excluded_kinds: numbers("excluded_kinds", &request.excluded_kinds)?,
            floating_ips: floating_ips.collect::<Result<_, _>>()?,
        })
    }

    /// Returns the change with the selected events; `None` if the filter removes all of them.
    fn apply(&self, item: &RevisionEvents) -> Option<v1::Change> {
        let selected = item
            .events
            .iter()
            .zip(item.wire())
            .filter(|(event, (kind, _))| {
                let has_address = || {
                    event
                        .floating_ip()
                        .is_some_and(|ip| self.floating_ips.contains(ip))
                };
                (self.kinds.is_empty() || self.kinds.contains(kind))
                    && !self.excluded_kinds.contains(kind)
                    && (self.floating_ips.is_empty() || has_address())
            });

        let events: Vec<_> = selected.map(|(_, (_, wire))| wire.clone()).collect();
        let selects_all =
            self.kinds.is_empty() && self.excluded_kinds.is_empty() && self.floating_ips.is_empty();
        let revision = item.revision.0;
        let generation = item.generation.0;
        (selects_all || !events.is_empty()).then_some(v1::Change {
            revision,
            at_ms: item.at.0,
            events,
            generation,
        })
    }
}

struct Watcher {
    backend: Arc<dyn ApiBackend>,
    changes: WatchSubscription,
    filter: EventFilter,
    needs_quorum: bool,
    sender: mpsc::Sender<Item>,
}

impl Watcher {
    /// Streams messages until the watcher disconnects, or an error ends the watch.
    async fn feed(&mut self, mut next: Option<Message>) -> Result<(), ApiError> {
        let mut bookmark_at = Instant::now() + BOOKMARK_AFTER;
        loop {
            if let Some(message) = next {
                let message = Ok(v1::WatchResponse {
                    message: Some(message),
                });
                if let Err(SendTimeoutError::Timeout(_)) =
                    self.sender.send_timeout(message, STUCK_AFTER).await
                {
                    let problem =
                        "no message was read for 10 s; resume from the last revision received";
                    return Err(ApiError::new(ErrorReason::SlowReader, problem));
                }
                bookmark_at = Instant::now() + BOOKMARK_AFTER;
            }

            let change = tokio::select! {
                () = self.sender.closed() => return Ok(()),
                change = timeout_at(bookmark_at, self.changes.next()) => change,
            };
            next = match change {
                Ok(Some(item)) => self.filter.apply(&*item?).map(Message::Change),
                Ok(None) => {
                    return Err(ApiError::new(
                        ErrorReason::Unavailable,
                        "the node is shutting down",
                    ));
                }
                Err(_) => Some(Message::Bookmark(self.bookmark()?)),
            };
        }
    }

    fn bookmark(&self) -> Result<v1::Bookmark, ApiError> {
        let (has_quorum, age) = self.backend.quorum();
        if self.needs_quorum && !has_quorum {
            return Err(self.backend.no_quorum());
        }
        Ok(v1::Bookmark {
            revision: self.changes.after().0,
            generation: self.changes.generation().0,
            has_quorum: Some(has_quorum),
            quorum_age_ms: age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        })
    }
}
