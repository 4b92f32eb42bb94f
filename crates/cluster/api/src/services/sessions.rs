//! Room placements and open connections, as this node knows them.

use super::context::{Context, invalid, parsed, role};
use crate::convert::token_to_pb;
use crate::v1;
use crate::v1::session_service_server::SessionService;
use tonic::{Request, Response, Status};
use twinsite_model::{Role, RoomKey};

/// Default and maximum number of rooms per page.
const PAGE: u32 = 1_000;
const PAGE_MAX: u32 = 10_000;

pub(super) struct Service(pub(super) Context);

#[tonic::async_trait]
impl SessionService for Service {
    async fn list_pins(
        &self,
        request: Request<v1::ListPinsRequest>,
    ) -> Result<Response<v1::ListPinsResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let request = request.into_inner();
        let size = if request.page_size == 0 {
            PAGE
        } else {
            request.page_size.min(PAGE_MAX)
        };

        let after = if request.after.is_empty() {
            None
        } else {
            let key = request
                .after
                .as_slice()
                .try_into()
                .map_err(|_| invalid("after", "a room key has 16 bytes"))?;
            Some(RoomKey(key))
        };

        let pins = self.0.backend.pins();
        let mut rest = pins
            .into_iter()
            .filter(|pin| after.is_none_or(|after| pin.room > after));
        let page: Vec<_> = rest.by_ref().take(size as usize).collect();
        let more = rest.next().is_some();
        let next = match page.last() {
            Some(last) if more => last.room.0.to_vec(),
            _ => Vec::new(),
        };

        let pins = page.into_iter().map(|pin| v1::RoomPin {
            room: pin.room.0.to_vec(),
            upstream: pin.upstream.to_string(),
            token: Some(token_to_pb(pin.token)),
            participants: pin.participants,
        });
        Ok(Response::new(v1::ListPinsResponse {
            pins: pins.collect(),
            next,
        }))
    }

    async fn list_connections(
        &self,
        request: Request<v1::ListConnectionsRequest>,
    ) -> Result<Response<v1::ListConnectionsResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        Ok(Response::new(self.0.backend.connections()))
    }

    async fn get_traffic(
        &self,
        request: Request<v1::GetTrafficRequest>,
    ) -> Result<Response<v1::GetTrafficResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        Ok(Response::new(self.0.backend.traffic()))
    }

    async fn move_room(
        &self,
        request: Request<v1::MoveRoomRequest>,
    ) -> Result<Response<v1::MoveRoomResponse>, Status> {
        let caller = self
            .0
            .caller(&request, role(Role::Operator, request.get_ref().dry_run))?;
        let v1::MoveRoomRequest {
            room,
            from,
            to,
            dry_run,
        } = request.into_inner();
        let room = room
            .as_slice()
            .try_into()
            .map_err(|_| invalid("room", "a room key has 16 bytes"))?;

        let from = parsed("from", &from)?;
        let to = parsed("to", &to)?;
        let upstream = self
            .0
            .backend
            .move_room(&caller, RoomKey(room), from, to, dry_run)
            .await?;
        Ok(Response::new(v1::MoveRoomResponse {
            upstream: upstream.to_string(),
        }))
    }
}
