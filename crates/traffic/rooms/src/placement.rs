//! The placement algorithm, bounded by the time that a request may wait.

use crate::gossip::PeersAnswer;
use crate::new_rooms::RoomPermit;
use crate::options::Quorum;
use crate::pin::{PinUpdate, RoomPin};
use crate::query::{PlacementError, PlacementQuery, PlacementResult, PlacementSource};
use crate::runtime::RuntimeInstant;
use crate::shared::Inner;
use crate::store::{PlaceRequest, Placement};
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::{DisabledRule, SessionToken, UpstreamName};

/// Total placement timeout, as a multiple of the store timeout. The extra time is for asking the
/// peers when the store does not respond. Placing a room that they know elsewhere would split it
/// until the nodes exchange gossip.
const WHOLE_TIMES: u32 = 3;
/// Percentage of the total timeout available for the decision. The rest covers delivering it to the
/// caller.
const DECISION_SHARE: u32 = 90;
/// Timeout for a peer query that precedes the store request.
const ASK_FIRST_MAX: Duration = Duration::from_millis(20);
/// Margin by which the peer timeout ends before the wait for it. Timers tick in milliseconds. One
/// peer's answer must not be lost because another peer times out in the same tick as the wait.
const ASK_MARGIN: Duration = Duration::from_millis(4);

/// The result of a peer query.
enum PeerLookup {
    /// A peer knows the room.
    Found(PlacementResult),
    /// No responding peer knows the room.
    Unknown {
        /// Whether all peers responded.
        complete: bool,
    },
}

fn share(of: Duration, hundredths: u32) -> Duration {
    of * hundredths / 100
}

impl Inner {
    /// Answers the query from memory, if possible.
    pub(crate) fn remembered(&self, query: &PlacementQuery) -> Option<PlacementResult> {
        let pin = self.table.find(query.room, query.replace.as_ref())?;
        Some(placed(pin, PlacementSource::Memory))
    }

    /// Waits for the shared decision, and decides locally if that times out.
    pub(crate) async fn decide_in_time(
        self: &Arc<Self>,
        query: PlacementQuery,
        proposal: UpstreamName,
    ) -> Result<PlacementResult, PlacementError> {
        let limit = self.options.store_timeout * WHOLE_TIMES;
        if let Some(mut decision) = self.join(&query, &proposal)
            && let Some(Ok(decision)) = self
                .timeout(limit, decision.wait_for(Option::is_some))
                .await
            && let Some(decision) = decision.clone()
        {
            return decision;
        }
        self.decide_alone(&query, proposal)
    }

    /// Runs the full algorithm: the local replica, then the store, the peers and finally the
    /// proposal.
    pub(crate) async fn decide(
        &self,
        query: &PlacementQuery,
        proposal: UpstreamName,
    ) -> Result<PlacementResult, PlacementError> {
        let begun = self.now();
        let deadline = begun + share(self.options.store_timeout * WHOLE_TIMES, DECISION_SHARE);
        let store_deadline = begun + self.options.store_timeout;
        if let Some(pin) = self.store.replica(query.room) {
            let pin = self
                .table
                .adopt_placement(query.room, pin, query.replace.as_ref());
            if query.is_met_by(&pin) {
                return Ok(placed(pin, PlacementSource::Store));
            }
        }

        if self.knows_no_quorum() {
            return self
                .find_existing(
                    query,
                    store_deadline,
                    deadline,
                    PlacementError::QuorumUnknown,
                )
                .await;
        }

        let mut peers_complete = None;
        if self.store_may_have_forgotten() {
            match self
                .ask_peers(query, deadline.min(begun + ASK_FIRST_MAX))
                .await
            {
                PeerLookup::Found(found) => return Ok(found),
                PeerLookup::Unknown { complete } => peers_complete = Some(complete),
            }
        }

        let Ok(admitted) = self.admit(query) else {
            return self
                .find_existing(
                    query,
                    store_deadline,
                    deadline,
                    PlacementError::TooManyNewRooms,
                )
                .await;
        };

        // Check the deadline, because after a process pause the peers' earlier answers are stale.
        while self.store_answers() && self.now() < store_deadline {
            let request = PlaceRequest {
                room: query.room,
                proposal: proposal.clone(),
                replace: query.replace.clone(),
                token: self.token(),
                ttl: self.ttl_of(query),
                peers_asked: peers_complete == Some(true),
            };
            let Some(answer) = self
                .timeout_at(store_deadline, self.store.place(request))
                .await
            else {
                self.store_breaker.note_timeout(self.now());
                break;
            };

            self.store_breaker.note_answer();
            match answer {
                Ok(Placement::At { pin, new }) => {
                    let pin = self
                        .table
                        .adopt_placement(query.room, pin, query.replace.as_ref());
                    if new {
                        admitted.spend();
                        self.queue_gossip(PinUpdate {
                            room: query.room,
                            pin: pin.clone(),
                        });
                    }
                    return Ok(placed(pin, PlacementSource::Store));
                }
                Ok(Placement::AskPeersFirst) if peers_complete.is_none() => {
                    let until = store_deadline.min(self.now() + ASK_FIRST_MAX);
                    match self.ask_peers(query, until).await {
                        PeerLookup::Found(found) => return Ok(found),
                        PeerLookup::Unknown { complete } => peers_complete = Some(complete),
                    }
                }
                Ok(Placement::Stale {
                    known: Some(pin), ..
                }) if query.is_met_by(&pin) => {
                    let pin = self
                        .table
                        .adopt_placement(query.room, pin, query.replace.as_ref());
                    return Ok(placed(pin, PlacementSource::Store));
                }
                Ok(Placement::Stale { seen, .. }) => {
                    // Other nodes are slightly ahead; wait for this node's state to catch up.
                    if !self.token_reaches(seen, store_deadline).await {
                        break;
                    }
                }
                // This includes a silent peer, which may know the room. A placement by the store
                // would outrank that peer's pin; a provisional one does not.
                Ok(Placement::AskPeersFirst) | Err(_) => break,
            }
        }

        // A peer that missed the short first query may respond in the remaining time.
        if peers_complete != Some(true)
            && let PeerLookup::Found(found) = self.ask_peers(query, deadline).await
        {
            return Ok(found);
        }

        self.decide_admitted(query, proposal, admitted)
    }

    fn knows_no_quorum(&self) -> bool {
        let is_unknown = self.view.borrow().quorum == Quorum::Unknown;
        DisabledRule::RoomsWithoutQuorum.hook(is_unknown, false)
    }

    /// Applies the rate limit only to rooms that this node believes to be new.
    fn admit(&self, query: &PlacementQuery) -> Result<RoomPermit<'_>, PlacementError> {
        if query.replace.is_some() || self.table.peek(query.room).is_some() {
            return Ok(RoomPermit::uncounted());
        }
        self.new_rooms
            .admit(query.client, self.now())
            .ok_or(PlacementError::TooManyNewRooms)
    }

    /// Returns the full TTL for a proven or moving room, and the short TTL for a new one.
    fn ttl_of(&self, query: &PlacementQuery) -> Duration {
        let known = query.replace.is_some() || self.table.is_proven(query.room);
        if known {
            self.options.room_ttl
        } else {
            self.options.unproven_ttl()
        }
    }

    /// Looks up an existing room without placing a new one.
    async fn find_existing(
        &self,
        query: &PlacementQuery,
        store_deadline: RuntimeInstant,
        deadline: RuntimeInstant,
        otherwise: PlacementError,
    ) -> Result<PlacementResult, PlacementError> {
        let mut certainly_new = false;
        if self.store_answers()
            && let Some(Ok(known)) = self
                .timeout_at(store_deadline, self.store.get(query.room))
                .await
        {
            certainly_new = known.is_none() && !self.store_may_have_forgotten();
            if let Some(pin) = known.filter(|pin| query.is_met_by(pin)) {
                let pin = self
                    .table
                    .adopt_placement(query.room, pin, query.replace.as_ref());
                return Ok(placed(pin, PlacementSource::Store));
            }
        }

        // A flood of new room names must not become a flood of queries to every node.
        if !(certainly_new && otherwise == PlacementError::TooManyNewRooms)
            && let PeerLookup::Found(found) = self.ask_peers(query, deadline).await
        {
            return Ok(found);
        }

        // An untrusted pin from memory is better than making the room unreachable.
        let known = self
            .table
            .peek(query.room)
            .filter(|pin| query.is_met_by(pin));
        known
            .map(|pin| placed(pin, PlacementSource::Memory))
            .ok_or(otherwise)
    }

    async fn ask_peers(&self, query: &PlacementQuery, until: RuntimeInstant) -> PeerLookup {
        let timeout = until.since(self.now()).saturating_sub(ASK_MARGIN);
        if timeout.is_zero() {
            return PeerLookup::Unknown { complete: false };
        }

        let response = self
            .timeout_at(until, self.spread.ask_peers(query.room, timeout))
            .await;
        let PeersAnswer { pin, complete } = response.unwrap_or_default();
        let Some(heard) = pin else {
            return PeerLookup::Unknown { complete };
        };

        // Adopt the pin even if it names the upstream being replaced, because the replacement must
        // exceed its version.
        let pin = self.table.adopt_from_peer(query.room, heard, true);
        if query.is_met_by(&pin) {
            PeerLookup::Found(placed(pin, PlacementSource::Peer))
        } else {
            PeerLookup::Unknown { complete }
        }
    }

    /// Decides locally: uses the remembered pin, or else the proposal. All nodes use the same hash,
    /// so their proposals agree.
    pub(crate) fn decide_alone(
        &self,
        query: &PlacementQuery,
        proposal: UpstreamName,
    ) -> Result<PlacementResult, PlacementError> {
        let admitted = self.admit(query)?;
        self.decide_admitted(query, proposal, admitted)
    }

    fn decide_admitted(
        &self,
        query: &PlacementQuery,
        proposal: UpstreamName,
        admitted: RoomPermit<'_>,
    ) -> Result<PlacementResult, PlacementError> {
        if self.knows_no_quorum() {
            let known = self
                .table
                .peek(query.room)
                .filter(|pin| query.is_met_by(pin));
            return known
                .map(|pin| placed(pin, PlacementSource::Memory))
                .ok_or(PlacementError::QuorumUnknown);
        }

        let (pin, new) =
            self.table
                .decide(query.room, proposal, query.replace.as_ref(), self.token());
        if !new {
            return Ok(placed(pin, PlacementSource::Memory));
        }

        admitted.spend();
        self.queue_gossip(PinUpdate {
            room: query.room,
            pin: pin.clone(),
        });
        self.keep_soon.notify_one();
        Ok(placed(pin, PlacementSource::Proposal))
    }

    async fn token_reaches(&self, seen: SessionToken, until: RuntimeInstant) -> bool {
        let mut view = self.view.clone();
        matches!(
            self.timeout_at(until, view.wait_for(|view| view.token >= seen))
                .await,
            Some(Ok(_))
        )
    }
}

fn placed(pin: RoomPin, by: PlacementSource) -> PlacementResult {
    metrics::counter!("twinsite_sessions_placements_total", "by" => by.as_str()).increment(1);
    PlacementResult {
        upstream: pin.upstream,
        by,
    }
}
