//! Forwards calls to the leader, so that a client may call any node.
//!
//! The local service gets each call first. It checks the caller, and rejects a call that needs the
//! leader. The leader then gets the same message with the caller's certificate, and checks the
//! caller again.

use crate::backend::ApiBackend;
use crate::caller::{CALLER_ADDRESS, CALLER_CERTIFICATE};
use crate::client::node::Node;
use crate::descriptors::is_read;
use crate::error::{ApiError, ErrorReason};
use crate::raw::RawCall;
use http::Response;
use parking_lot::Mutex;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Extensions, Request, Status};

/// Maximum wait for a leader. It is shorter than the 1.5 s that the command line allows for one
/// node.
const LEADER_WAIT: Duration = Duration::from_millis(1_200);
/// Interval at which a waiting call checks for a new leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// Executes calls on this node or on the leader.
pub(crate) struct Forwarder {
    backend: Arc<dyn ApiBackend>,
    services: Routes,
    /// The last leader's address, the certificate that this node presents, and the connection.
    connection: Mutex<Option<(SocketAddr, Vec<u8>, Channel)>>,
}

/// Result of one attempt at the leader.
enum Attempt {
    Final(Result<Response<Body>, Status>),
    /// The leader did not execute the call.
    NotExecuted,
    /// The leader may have received the call, but did not respond.
    Unanswered,
}

impl Forwarder {
    pub(crate) fn new(backend: Arc<dyn ApiBackend>, services: Routes) -> Self {
        Self {
            backend,
            services,
            connection: Mutex::default(),
        }
    }

    /// Executes a call. Retries are safe, because all attempts share a request id.
    pub(crate) async fn call(&self, call: &RawCall) -> Result<Response<Body>, Status> {
        let deadline = Instant::now() + LEADER_WAIT;
        let is_forwarded = call.head.headers.contains_key(CALLER_CERTIFICATE);

        let mut may_be_applied = false;
        loop {
            let status = match call.send(self.services.clone()).await {
                Err(status) if !is_forwarded => status,
                result => return result,
            };

            let error = ApiError::from(status.clone());
            if error.reason == ErrorReason::NotLeader && Instant::now() < deadline {
                if let Some(leader) = &error.leader {
                    let Some(channel) = self.channel(leader.api) else {
                        return Err(status);
                    };
                    match self.forward(call, leader.api, channel).await {
                        Attempt::Final(result) => return result,
                        Attempt::NotExecuted => {}
                        Attempt::Unanswered => may_be_applied = !is_read(call.path()),
                    }
                }
                sleep(RETRY_INTERVAL).await;
            } else if may_be_applied
                && matches!(error.reason, ErrorReason::NotLeader | ErrorReason::NoQuorum)
            {
                let problem =
                    "the leader was lost during the call: repeat it with the same request id";
                return Err(ApiError::new(ErrorReason::OutcomeUnknown, problem).into());
            } else {
                return Err(status);
            }
        }
    }

    async fn forward(&self, call: &RawCall, leader: SocketAddr, channel: Channel) -> Attempt {
        let call = with_caller(call);
        let status = tokio::select! {
            result = call.send(channel) => match result {
                Ok(response) => return Attempt::Final(Ok(response)),
                Err(status) => status,
            },
            () = self.wait_for_other_leader(leader) => return Attempt::Unanswered,
        };

        // Only an error of the transport has a source.
        let mut causes =
            std::iter::successors(status.source(), |cause| (*cause).source()).peekable();
        if causes.peek().is_some() {
            let is_unsent = causes.any(<dyn Error>::is::<tonic::ConnectError>);
            return if is_unsent {
                Attempt::NotExecuted
            } else {
                Attempt::Unanswered
            };
        }

        let error = ApiError::from(status.clone());
        // A leader that names itself accepts this call only from the caller.
        let names_itself = error.leader.is_some_and(|hint| hint.api == leader);
        if error.reason == ErrorReason::NotLeader && !names_itself {
            Attempt::NotExecuted
        } else {
            Attempt::Final(Err(status))
        }
    }

    /// Completes when the leader has a successor, or the quorum is lost.
    async fn wait_for_other_leader(&self, leader: SocketAddr) {
        while let Err(error) = self.backend.require_leader()
            && error.reason == ErrorReason::NotLeader
            && error.leader.is_none_or(|hint| hint.api == leader)
        {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the connection to the leader; `None` if this node's credentials are unusable.
    fn channel(&self, leader: SocketAddr) -> Option<Channel> {
        let options = self.backend.forwarding();
        let mut connection = self.connection.lock();
        if !connection
            .as_ref()
            .is_some_and(|(to, cert, _)| *to == leader && *cert == options.tls.cert)
        {
            *connection = Some((
                leader,
                options.tls.cert.clone(),
                Node::at(leader, &options).ok()?.channel,
            ));
        }
        connection.as_ref().map(|(.., channel)| channel.clone())
    }
}

/// Returns the call with the certificate and the address of its caller in the metadata.
fn with_caller(call: &RawCall) -> RawCall {
    let mut call = call.clone();
    let extensions: Extensions = std::mem::take(&mut call.head.extensions);
    let connection = Request::from_parts(MetadataMap::new(), extensions, ());
    let mut metadata = MetadataMap::from_headers(std::mem::take(&mut call.head.headers));
    let certificates = connection.peer_certs().unwrap_or_default();
    let certificate = certificates
        .first()
        .map_or(&[][..], |certificate| certificate);
    metadata.insert_bin(CALLER_CERTIFICATE, MetadataValue::from_bytes(certificate));

    match connection
        .remote_addr()
        .and_then(|address| address.ip().to_string().parse().ok())
    {
        Some(address) => metadata.insert(CALLER_ADDRESS, address),
        None => metadata.remove(CALLER_ADDRESS),
    };
    call.head.headers = metadata.into_headers();
    call
}
