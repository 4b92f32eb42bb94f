//! Finds the upstream of a room. A room leaves an unhealthy upstream only if it has no tunnels
//! there, or the upstream is given up.

use super::rooms::RoomPlacementError;
use super::upstream_for_room;
use crate::accept::fair_share::ClientKey;
use crate::observe::overload::Limit;
use crate::respond::direct_response::RequestError;
use crate::route::table::{Route, RoutingTable, Upstream};
use crate::runtime::context::Core;
use twinsite_model::{FloatingIpName, RoomKey, UpstreamName};

/// The search for one room's upstream.
pub(crate) struct RoomLookup<'a, 't> {
    pub(crate) core: &'a Core,
    pub(crate) ip: Option<&'a FloatingIpName>,
    pub(crate) table: &'t RoutingTable,
    pub(crate) route: &'t Route,
    pub(crate) room: RoomKey,
    pub(crate) client: ClientKey,
}

impl<'t> RoomLookup<'_, 't> {
    /// The room's upstream. Places a new room, and moves one that cannot stay.
    pub(crate) async fn upstream(&self) -> Result<&'t Upstream, RequestError> {
        let current = match self.core.rooms.remembered(self.room) {
            Some(name) => name,
            // A store that has lost the room must not place it away from its tunnels.
            None => {
                self.place(self.core.live.upstream_of(self.room), None)
                    .await?
            }
        };
        if let Some(upstream) = self.table.of_route(self.route, &current)
            && self.stays_at(upstream).await
        {
            return Ok(upstream);
        }

        let moved = self.place(None, Some(current)).await?;
        self.table
            .of_route(self.route, &moved)
            .ok_or(RequestError::RoomUnavailable)
    }

    async fn stays_at(&self, upstream: &Upstream) -> bool {
        // An empty room has no chat to lose, so its next meeting goes where calls work.
        if self.table.keeps_rooms(self.route, upstream)
            && !self.table.is_worse_for_calls(self.route, upstream)
        {
            return true;
        }
        if upstream.load.is_lost_or_overdue() {
            return false;
        }

        // A move would split the room while any node still has a tunnel to this upstream.
        let is_there = |name: Option<UpstreamName>| name.is_some_and(|name| name == upstream.name);
        is_there(self.core.live.upstream_of(self.room))
            || is_there(self.core.rooms.find_at_peers(self.room).await)
    }

    /// Proposes an upstream to the store, by default that of the room's hash. Returns the upstream
    /// that the store has assigned, which may be another.
    async fn place(
        &self,
        proposal: Option<UpstreamName>,
        replace: Option<UpstreamName>,
    ) -> Result<UpstreamName, RequestError> {
        let by_hash = || {
            Some(
                upstream_for_room(self.table, self.route, self.ip, self.room)?
                    .name
                    .clone(),
            )
        };

        let proposal = proposal.or_else(by_hash).ok_or(RequestError::NoUpstream)?;
        self.core
            .rooms
            .place(self.client.address(), self.room, proposal, replace)
            .await
            .map_err(|refused| match refused {
                RoomPlacementError::QuorumUnknown => RequestError::RoomRefused,
                RoomPlacementError::TooManyNew => {
                    self.core
                        .admission
                        .overload
                        .record(Limit::NewRooms, || Some(self.client));
                    RequestError::TooManyNewRooms
                }
            })
    }
}
