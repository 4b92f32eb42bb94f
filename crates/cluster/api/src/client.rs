//! The API client for commands, drills and programs. It finds the leader, tolerates the loss of
//! single nodes, and gives every call a deadline.

mod attempt;
mod calls;
mod certificates;
mod drills;
mod members;
pub(crate) mod node;
mod watch;

pub use calls::MoveReceipt;
pub use drills::DrillSubmission;
pub use members::MembersObserver;
pub use watch::WatchMessage;

use crate::MESSAGE_BYTES_MAX;
use crate::error::{ApiError, ErrorReason};
use crate::raw::RawCall;
use crate::v1::Consistency;
use attempt::{AttemptChannel, SentChange};
use node::Node;
use parking_lot::Mutex;
use std::error::Error;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use twinsite_membership::MembershipCheck;
use twinsite_model::dial::DialMap;

/// The pause between rounds over all nodes.
const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// The CA certificate, and the caller's certificate and key, in PEM.
#[derive(Clone)]
pub struct ClientTls {
    /// The cluster's CA certificate.
    pub ca: Vec<u8>,
    /// The caller's certificate.
    pub cert: Vec<u8>,
    /// The caller's key.
    pub key: Vec<u8>,
}

/// Connection settings of a client.
#[derive(Clone)]
pub struct ClientOptions {
    /// API addresses of the nodes. Any node accepts any call.
    pub endpoints: Vec<SocketAddr>,
    /// The caller's identity.
    pub tls: ClientTls,
    /// The name under which every node's certificate is verified.
    pub domain: String,
    /// Address translations.
    pub dial: DialMap,
    /// Timeout of a whole call, across all nodes. A change that was sent just before it still gets
    /// `per_node`.
    pub timeout: Duration,
    /// Timeout of one attempt at one node.
    pub per_node: Duration,
    /// The servers that the client refuses.
    pub membership: MembershipCheck,
    /// If set, the client learns the members and the exclusions from the cluster, and passes them
    /// on.
    pub observer: Option<Arc<dyn MembersObserver>>,
}

impl ClientOptions {
    /// Returns options for interactive use: timeouts of 5 seconds per call and 1.5 seconds per
    /// node.
    pub fn new(endpoints: Vec<SocketAddr>, tls: ClientTls, domain: String) -> Self {
        let timeout = Duration::from_secs(5);
        let per_node = Duration::from_millis(1_500);
        let dial = DialMap::default();
        let membership = MembershipCheck::default();
        Self {
            endpoints,
            tls,
            domain,
            dial,
            timeout,
            per_node,
            membership,
            observer: None,
        }
    }
}

/// A client of one cluster. Clones share the connections and the last known leader.
///
/// A call tries every node until its timeout. No node runs in this example, so the call fails:
///
/// ```
/// use std::time::Duration;
/// use twinsite_api::{Client, ClientOptions, ClientTls};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let authority = twinsite_pki::CertificateAuthority::new(&"meet".parse()?)?;
/// # let person = authority.person(twinsite_model::Role::Viewer, &"ada".parse()?)?;
/// # let ca = authority.pem().into();
/// # let cert = person.certificate.into();
/// # let key = person.key.into();
/// # let endpoints = vec!["127.0.0.1:1".parse()?];
/// # let domain = "meet.example".to_owned();
/// // A person's `client.toml` names the endpoints and the three PEM files.
/// let options = ClientOptions::new(endpoints, ClientTls { ca, cert, key }, domain);
/// let client = Client::new(ClientOptions { timeout: Duration::from_millis(100), ..options })?;
///
/// let result = client.state().await;
/// match &result {
///     Ok(response) => println!("{:?}", response.state),
///     Err(error) => println!("{error}"),
/// }
/// assert!(result.is_err_and(|error| error.retryable()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    options: ClientOptions,
    shared: Arc<Shared>,
    /// The only node that this client calls, if there is one.
    only: Option<SocketAddr>,
    /// The address that answered last.
    best: Mutex<Option<SocketAddr>>,
    /// Consistency level of reads.
    consistency: Consistency,
}

/// The parts that a client shares with the clients that are derived from it.
struct Shared {
    /// All known nodes.
    nodes: Mutex<Vec<Node>>,
    first_survey: OnceCell<()>,
}

impl Client {
    /// Creates a client that connects lazily. Call it on a tokio runtime.
    pub fn new(options: ClientOptions) -> Result<Self, ApiError> {
        let nodes = options
            .endpoints
            .iter()
            .map(|address| Node::at(*address, &options));
        let nodes = nodes.collect::<Result<Vec<_>, ApiError>>()?;
        if nodes.is_empty() {
            return Err(ApiError::new(
                ErrorReason::InvalidArgument,
                "no API address was given",
            ));
        }
        Ok(Self::of(options, nodes, Consistency::Linearizable))
    }

    fn of(options: ClientOptions, nodes: Vec<Node>, consistency: Consistency) -> Self {
        let shared = Arc::new(Shared {
            nodes: Mutex::new(nodes),
            first_survey: OnceCell::new(),
        });
        Self {
            inner: Arc::new(Inner {
                options,
                shared,
                only: None,
                best: Mutex::default(),
                consistency,
            }),
        }
    }

    /// Returns a client that shares the connections of this one.
    fn derived(&self, change: impl FnOnce(&mut Inner)) -> Self {
        let Inner {
            options,
            shared,
            only,
            consistency,
            ..
        } = &*self.inner;
        let options = options.clone();
        let shared = Arc::clone(shared);

        let best = Mutex::new(self.best());
        let mut inner = Inner {
            options,
            shared,
            only: *only,
            best,
            consistency: *consistency,
        };
        change(&mut inner);
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Returns a client that reads the local state of one node, which is the newest available
    /// without a quorum. `None` if the address is not among the endpoints.
    pub fn local(&self, address: SocketAddr) -> Option<Self> {
        let local = |inner: &mut Inner| {
            inner.only = Some(address);
            inner.consistency = Consistency::Local;
        };
        self.knows(address).then(|| self.derived(local))
    }

    /// Returns the API addresses of the nodes, including those that were learnt.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.nodes().iter().map(|node| node.address).collect()
    }

    fn nodes(&self) -> Vec<Node> {
        let nodes = self.inner.shared.nodes.lock();
        nodes
            .iter()
            .filter(|node| self.inner.only.is_none_or(|only| only == node.address))
            .cloned()
            .collect()
    }

    /// Sends an encoded call to the first node that accepts it, and returns the gRPC response.
    pub async fn send(
        &self,
        call: &RawCall,
    ) -> Result<http::Response<tonic::body::Body>, ApiError> {
        self.call_with_retries(|channel| call.send(channel)).await
    }

    fn best(&self) -> Option<SocketAddr> {
        *self.inner.best.lock()
    }

    fn set_best(&self, address: Option<SocketAddr>) {
        *self.inner.best.lock() = address;
    }

    /// Returns all nodes, starting with the one that answered last.
    fn in_order(&self) -> Vec<Node> {
        let best = self.best();
        let mut nodes = self.nodes();
        nodes.sort_by_key(|node| Some(node.address) != best);
        nodes
    }

    /// Tries the nodes in turn, following leader hints, until one returns a final result.
    async fn call_with_retries<T, F>(
        &self,
        call: impl Fn(AttemptChannel) -> F + Sync,
    ) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, Status>> + Send,
    {
        self.confirm_members().await;
        let deadline = Instant::now() + self.inner.options.timeout;

        let mut last: Option<ApiError> = None;
        loop {
            let mut hint = None;
            for node in self.in_order() {
                if last.is_some() && Instant::now() >= deadline {
                    break;
                }

                match self.call_node(&node, deadline, &call).await {
                    Ok(answer) => {
                        self.set_best(Some(node.address));
                        return Ok(answer);
                    }
                    Err(error) if should_retry(&error) => {
                        hint = error.leader.as_ref().map(|leader| leader.api).or(hint);
                        last = Some(most_significant_error(last, error));
                    }
                    Err(error) => {
                        self.set_best(Some(node.address));
                        return Err(error);
                    }
                }

                if hint.is_some_and(|hint| Some(hint) != self.best() && self.knows(hint)) {
                    break; // the next round begins with the leader
                }
            }

            self.set_best(hint);
            if Instant::now() + ROUND_PAUSE >= deadline {
                return Err(last.unwrap_or_else(|| {
                    ApiError::new(ErrorReason::Unavailable, "no node answered")
                }));
            }

            sleep(if hint.is_some() {
                Duration::from_millis(2)
            } else {
                ROUND_PAUSE
            })
            .await;
        }
    }

    fn knows(&self, address: SocketAddr) -> bool {
        self.endpoints().contains(&address)
    }

    async fn call_node<T, F>(
        &self,
        node: &Node,
        deadline: Instant,
        call: &(impl Fn(AttemptChannel) -> F + Sync),
    ) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, Status>> + Send,
    {
        let per_node = self.inner.options.per_node;
        let channel = AttemptChannel::new(node.channel.clone());
        let mut response = pin!(call(channel.clone()));
        let mut result = timeout_at(deadline.min(Instant::now() + per_node), &mut response).await;
        if result.is_err()
            && let Some(change) = channel.sent_change()
        {
            // A shorter wait would turn a certain refusal into an unknown outcome.
            result = timeout_at(change.at + per_node, &mut response).await;
        }

        let (error, has_responded) = match result {
            Ok(Ok(answer)) => return Ok(answer),
            // Only an error of the transport has a source.
            Ok(Err(status)) => (ApiError::from(status.clone()), status.source().is_none()),
            Err(_) => (
                ApiError::new(
                    ErrorReason::Unavailable,
                    format!("{} did not respond in time", node.address),
                ),
                false,
            ),
        };

        if let Some(Err(exclusion)) = node
            .credential()
            .map(|it| self.inner.options.membership.check(&it))
            && channel.sent_change().is_none()
        {
            let problem = format!(
                "the host at {} is refused, because {exclusion}",
                node.address
            );
            return Err(ApiError::new(ErrorReason::Unavailable, problem));
        }

        if has_responded && error.reason != ErrorReason::OutcomeUnknown {
            return Err(error);
        }

        match channel.sent_change() {
            Some(change) => Err(unknown_outcome(&error, change)),
            None => Err(error),
        }
    }
}

/// Returns the error of a change whose effect the client does not know.
fn unknown_outcome(cause: &ApiError, change: SentChange) -> ApiError {
    let id = change
        .request_id
        .as_ref()
        .map(|id| format!(" with the request id {id}"))
        .unwrap_or_default();
    let message = format!(
        "the change{id} may have been applied, or may still be ({cause}); see `twinsite events` \
         before you repeat it"
    );

    let mut error = ApiError {
        leader: cause.leader.clone(),
        ..ApiError::new(ErrorReason::OutcomeUnknown, message)
    };
    error
        .metadata
        .extend(change.request_id.map(|id| ("request_id".to_owned(), id)));
    error
}

/// Whether a retry, possibly at another node, may succeed. A change with an unknown outcome is
/// retried, because the cluster deduplicates it by its request id.
fn should_retry(error: &ApiError) -> bool {
    matches!(
        error.reason,
        ErrorReason::NotLeader
            | ErrorReason::NoQuorum
            | ErrorReason::Unavailable
            | ErrorReason::Busy
            | ErrorReason::NoSpec
            | ErrorReason::OutcomeUnknown
    )
}

/// Picks the error to report. An unknown outcome ranks highest, then a missing quorum; an
/// unavailable node ranks lowest.
fn most_significant_error(known: Option<ApiError>, new: ApiError) -> ApiError {
    let rank = |error: &ApiError| match error.reason {
        ErrorReason::OutcomeUnknown => 3,
        ErrorReason::NoQuorum => 2,
        ErrorReason::Unavailable => 0,
        _ => 1,
    };
    match known {
        Some(known) if rank(&known) > rank(&new) => known,
        _ => new,
    }
}

/// Creates a service client with the message size limit that all services share.
macro_rules! service {
    ($client:ident, $channel:expr) => {
        $client::new($channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    };
}
use service;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tonic::transport::{ClientTlsConfig, Endpoint};
    use twinsite_model::MoveKind;

    /// Returns a client of two unused addresses. The test supplies the responses.
    fn client(timeout: Duration) -> Client {
        client_of(
            vec![
                SocketAddr::from(([127, 0, 0, 1], 1)),
                SocketAddr::from(([127, 0, 0, 1], 2)),
            ],
            timeout,
        )
    }

    /// Returns a client without TLS.
    fn client_of(endpoints: Vec<SocketAddr>, timeout: Duration) -> Client {
        let nothing = ClientTls {
            ca: Vec::new(),
            cert: Vec::new(),
            key: Vec::new(),
        };

        let nodes = endpoints.iter().map(|address| {
            let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
            Node {
                address: *address,
                channel: endpoint.connect_lazy(),
                connector: None,
            }
        });
        let nodes = nodes.collect();
        let options = ClientOptions {
            timeout,
            ..ClientOptions::new(endpoints, nothing, String::new())
        };
        Client::of(options, nodes, Consistency::Linearizable)
    }

    fn refused(reason: ErrorReason) -> Result<u32, Status> {
        Err(ApiError::new(reason, "injected by the test").into())
    }

    /// Starts a server that reads a request without responding, and closes the connection after the
    /// text `last`.
    async fn silent_server(last: &'static [u8]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let mut stream = listener.accept().await.unwrap().0;
            let mut received = Vec::new();
            drop(listener);
            while !received.windows(last.len()).any(|part| part == last) {
                if stream.read_buf(&mut received).await.unwrap_or(0) == 0 {
                    return;
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn a_sent_change_without_a_response_has_an_unknown_outcome() {
        // The server closes the connection in the first case, and the client times out in the
        // second.
        for reason in ["close now", "maintenance"] {
            // The request must leave before the timeout, also on a loaded machine.
            let client = client_of(
                vec![silent_server(b"close now").await],
                Duration::from_secs(3),
            );
            let error = client.pause(None, reason).await.unwrap_err();
            assert_eq!(error.reason, ErrorReason::OutcomeUnknown, "{error}");
            let id = &error.metadata["request_id"];
            assert!(id.len() == 32 && error.message.contains(id), "{error:?}");
        }
    }

    #[tokio::test]
    async fn reads_plans_and_unsent_changes_have_no_unknown_outcome() {
        let timeout = Duration::from_millis(500);
        let silent = async || client_of(vec![silent_server(b"close now").await], timeout);
        let plan = v1::Move {
            plan_only: true,
            ..v1::Move::default()
        };

        // A frozen node accepts the connection, and never completes the TLS handshake.
        let address = silent_server(b"close now").await;
        let endpoint = Endpoint::from_shared(format!("https://{address}")).unwrap();
        let channel = endpoint
            .tls_config(ClientTlsConfig::new())
            .unwrap()
            .connect_lazy();

        let frozen = Node {
            address,
            channel,
            connector: None,
        };
        let frozen = Client::of(
            client(timeout).inner.options.clone(),
            vec![frozen],
            Consistency::Linearizable,
        );

        // Bound but not listening, so that no other test can take the port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let closed = socket.local_addr().unwrap();
        for error in [
            silent().await.state().await.unwrap_err(),
            silent()
                .await
                .move_ip(MoveKind::Switchover, plan)
                .await
                .unwrap_err(),
            frozen.resume().await.unwrap_err(),
            client_of(vec![closed], timeout).resume().await.unwrap_err(),
        ] {
            assert_eq!(error.reason, ErrorReason::Unavailable, "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_whose_outcome_is_unknown_is_repeated() {
        let attempts = AtomicUsize::new(0);
        let client = client(Duration::from_secs(5));
        let answer = client.call_with_retries(|_| async {
            match attempts.fetch_add(1, Ordering::Relaxed) {
                0 => refused(ErrorReason::OutcomeUnknown),
                1 => refused(ErrorReason::NoQuorum),
                _ => Ok(7),
            }
        });
        assert_eq!(answer.await.unwrap(), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unknown_outcome_outranks_other_errors() {
        let attempts = AtomicUsize::new(0);
        let client = client(Duration::from_millis(200));
        let answer = client.call_with_retries(|_| async {
            match attempts.fetch_add(1, Ordering::Relaxed) {
                0 => refused(ErrorReason::OutcomeUnknown),
                _ => refused(ErrorReason::NoQuorum),
            }
        });
        assert_eq!(
            answer.await.unwrap_err().reason,
            ErrorReason::OutcomeUnknown
        );
        assert!(
            attempts.load(Ordering::Relaxed) > 2,
            "it was not asked again"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_permanent_error_is_not_retried() {
        let attempts = AtomicUsize::new(0);
        let client = client(Duration::from_secs(5));
        let answer = client.call_with_retries(|_| async {
            attempts.fetch_add(1, Ordering::Relaxed);
            refused(ErrorReason::RuleForbids)
        });
        assert_eq!(answer.await.unwrap_err().reason, ErrorReason::RuleForbids);
        assert_eq!(attempts.into_inner(), 1);
    }
}
