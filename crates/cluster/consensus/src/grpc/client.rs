//! Client side of the gRPC transport.
#![allow(
    clippy::disallowed_methods,
    reason = "the real transport: real sockets have real time"
)]

use super::identity::PeerIdentity;
use super::tls::PeerTls;
use super::{GENERATION, MESSAGE_BYTES_MAX, PIECE_BYTES_MAX};
use crate::pb::{self, install_snapshot_request::Part, raft_service_client::RaftServiceClient};
use crate::transport::{
    ConnectionRing, RING_SIZE_MAX, RaftDestination, RaftTrafficClass, SilenceTimer,
    SnapshotTransfer, Transport, TransportError,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterName, Generation};

/// Time without any response after which a connection to a near peer is replaced.
const STALE_AFTER: Duration = Duration::from_secs(1);
/// Initial and maximum back-off after a failed connection. It doubles with each failure.
const BACK_OFF_FIRST: Duration = Duration::from_millis(10);
const BACK_OFF_LAST: Duration = Duration::from_millis(200);

/// Dials peers over gRPC.
#[derive(Clone)]
pub struct GrpcTransport {
    cluster: ClusterName,
    dial: Arc<DialMap>,
    tls: Option<PeerTls>,
    connections: Arc<Mutex<BTreeMap<(RaftDestination, RaftTrafficClass), Connection>>>,
}

/// State of the connection to one peer, for one traffic class.
#[derive(Default)]
struct Connection {
    /// Only urgent messages use more than the first channel.
    channels: [Option<Channel>; RING_SIZE_MAX],
    ring: ConnectionRing<Instant>,
    silence: SilenceTimer<Instant>,
    not_before: Option<Instant>,
    back_off: Duration,
}

impl GrpcTransport {
    /// Creates a transport that dials through `dial`. Without `tls`, traffic is unencrypted and
    /// unauthenticated, which is for tests only.
    pub fn new(cluster: ClusterName, dial: DialMap, tls: Option<PeerTls>) -> Self {
        Self {
            cluster,
            dial: Arc::new(dial),
            tls,
            connections: Arc::default(),
        }
    }

    /// Returns a client, and the index of its channel.
    async fn client(
        &self,
        to: &RaftDestination,
        lane: RaftTrafficClass,
    ) -> Result<(RaftServiceClient<Channel>, usize), TransportError> {
        let (known, index) =
            self.connection(to, lane, |connection| connection.usable_channel(lane))?;
        let channel = if let Some(channel) = known {
            channel
        } else {
            let channel = self.dial(to).await?;
            self.connection(to, lane, |connection| {
                connection.channels[index] = Some(channel.clone());
            });
            channel
        };
        let client = RaftServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok((client.max_encoding_message_size(MESSAGE_BYTES_MAX), index))
    }

    fn connection<R>(
        &self,
        to: &RaftDestination,
        lane: RaftTrafficClass,
        work: impl FnOnce(&mut Connection) -> R,
    ) -> R {
        let mut connections = self.connections.lock();
        work(connections.entry((to.clone(), lane)).or_default())
    }

    async fn dial(&self, to: &RaftDestination) -> Result<Channel, TransportError> {
        let unreachable =
            |why: String| TransportError::Unreachable(format!("{}: {why}", to.address));
        let mut addresses = tokio::net::lookup_host(&to.address)
            .await
            .map_err(|error| unreachable(error.to_string()))?;
        let address = addresses
            .next()
            .ok_or_else(|| unreachable("no such host".to_owned()))?;
        let address = self.dial.resolve(address);
        let Some(tls) = &self.tls else {
            let endpoint = Endpoint::from_shared(format!("http://{address}"));
            return Ok(endpoint
                .map_err(|error| unreachable(error.to_string()))?
                .connect_lazy());
        };

        let expected = PeerIdentity {
            cluster: self.cluster.clone(),
            node: to.node,
        };
        tls.channel(address, expected)
            .map_err(|error| unreachable(error.to_string()))
    }

    /// Awaits a call, and updates the connection state from its result.
    async fn finish_call<R>(
        &self,
        to: &RaftDestination,
        lane: RaftTrafficClass,
        index: usize,
        call: impl Future<Output = Result<tonic::Response<R>, Status>>,
    ) -> Result<R, TransportError> {
        let began = Instant::now();
        let result = call
            .await
            .map(tonic::Response::into_inner)
            .map_err(|status| error_of(&status));
        self.connection(to, lane, |connection| match &result {
            Ok(_) | Err(TransportError::Refused(_) | TransportError::OtherGeneration(_)) => {
                connection.answered(index, began.elapsed());
            }
            Err(TransportError::Unreachable(_)) => connection.failed(),
            Err(TransportError::TimedOut) => {}
        });
        result
    }
}

impl Connection {
    /// Returns the channel for a call if it exists and is still usable, and its index.
    fn usable_channel(
        &mut self,
        lane: RaftTrafficClass,
    ) -> Result<(Option<Channel>, usize), TransportError> {
        let now = Instant::now();
        if self.not_before.is_some_and(|not_before| now < not_before) {
            return Err(TransportError::Unreachable(
                "waiting to reconnect".to_owned(),
            ));
        }

        if self.silence.begin_call(now, STALE_AFTER) {
            self.channels = Default::default();
            self.ring = ConnectionRing::default();
        }

        let index = if lane == RaftTrafficClass::Urgent {
            self.ring.choose(now)
        } else {
            0
        };
        Ok((self.channels[index].clone(), index))
    }

    fn answered(&mut self, index: usize, took: Duration) {
        self.ring.record_response(index);
        self.silence.record_response(took);
        self.not_before = None;
        self.back_off = Duration::ZERO;
    }

    fn failed(&mut self) {
        // If the peer has restarted, every connection needs a new handshake.
        self.ring = ConnectionRing::default();
        self.back_off = (2 * self.back_off).clamp(BACK_OFF_FIRST, BACK_OFF_LAST);
        self.not_before = Some(Instant::now() + self.back_off);
    }
}

impl Transport for GrpcTransport {
    async fn exchange(
        &self,
        to: &RaftDestination,
        lane: RaftTrafficClass,
        message: pb::ExchangeRequest,
        ttl: Duration,
    ) -> Result<pb::ExchangeResponse, TransportError> {
        let (mut client, index) = self.client(to, lane).await?;
        let mut request = Request::new(message);
        // The peer may abandon a request once the caller has timed out.
        request.set_timeout(ttl);
        self.finish_call(to, lane, index, client.exchange(request))
            .await
    }

    async fn install_snapshot(
        &self,
        to: &RaftDestination,
        snapshot: SnapshotTransfer,
        ttl: Duration,
    ) -> Result<pb::InstallSnapshotResponse, TransportError> {
        let (mut client, index) = self.client(to, RaftTrafficClass::Snapshot).await?;
        let opening = Part::Opening(snapshot.opening);
        let content = snapshot.content;
        let pieces = (0..content.len())
            .step_by(PIECE_BYTES_MAX)
            .map(move |offset| {
                let data = content.slice(offset..content.len().min(offset + PIECE_BYTES_MAX));
                Part::Piece(pb::SnapshotPiece {
                    offset: offset as u64,
                    crc: crc32c::crc32c(&data),
                    data,
                })
            });

        let parts = std::iter::once(opening)
            .chain(pieces)
            .map(|part| pb::InstallSnapshotRequest { part: Some(part) });
        let mut request = Request::new(tokio_stream::iter(parts));
        request.set_timeout(ttl);
        let call = client.install_snapshot(request);
        self.finish_call(to, RaftTrafficClass::Snapshot, index, call)
            .await
    }
}

fn error_of(status: &Status) -> TransportError {
    let generation = status
        .metadata()
        .get(GENERATION)
        .and_then(|number| number.to_str().ok()?.parse().ok());
    if let Some(generation) = generation {
        return TransportError::OtherGeneration(Generation(generation));
    }

    match status.code() {
        Code::DeadlineExceeded => TransportError::TimedOut,
        // tonic reports its own timeout this way. Otherwise `Cancelled` means a broken connection.
        Code::Cancelled if status.message() == "Timeout expired" => TransportError::TimedOut,
        Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::InvalidArgument
        | Code::ResourceExhausted => TransportError::Refused(status.into()),
        _ => {
            // tonic's own message is only "transport error". The source chain shows whether the
            // certificate was the cause.
            let mut why = status.message().to_owned();
            let mut cause = std::error::Error::source(status);
            while let Some(error) = cause {
                why = format!("{why}: {error}");
                cause = error.source();
            }
            TransportError::Unreachable(why)
        }
    }
}
