//! Test fixture: a proxy with fake upstreams, a room store and a lease.

use futures_util::{SinkExt, StreamExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::protocol::Message;
use twinsite_model::dial::DialMap;
use twinsite_model::spec::{self, ClusterSpec};
use twinsite_model::state::VerdictRecord;
use twinsite_model::{
    ClusterName, FloatingIpName, Incarnation, NodeId, NodeName, RoomKey, State, Token,
    UpstreamName, Verdict, WallTime,
};
use twinsite_proxy::{
    LeaseCheck, Proxy, ProxyOptions, Reachability, RoomDirectory, RoomPlacementError,
};
use twinsite_test_support::until;

/// A timeout that no passing test reaches.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// An in-memory room store.
#[derive(Default)]
pub(crate) struct FakeRoomStore {
    rooms: Mutex<BTreeMap<RoomKey, UpstreamName>>,
    pub(crate) refuses: AtomicBool,
    /// The proxy of another node.
    pub(crate) peer: Mutex<Option<Proxy>>,
    /// Names of the threads that looked up a room, in order.
    pub(crate) asked_by: Mutex<Vec<String>>,
}

impl RoomDirectory for FakeRoomStore {
    fn remembered(&self, room: RoomKey) -> Option<UpstreamName> {
        let thread = std::thread::current().name().unwrap_or_default().to_owned();
        self.asked_by.lock().push(thread);
        self.rooms.lock().get(&room).cloned()
    }

    fn last_known(&self, room: RoomKey) -> Option<UpstreamName> {
        self.rooms.lock().get(&room).cloned()
    }

    fn find_at_peers(
        &self,
        key: RoomKey,
    ) -> Pin<Box<dyn Future<Output = Option<UpstreamName>> + Send + '_>> {
        Box::pin(async move { self.peer.lock().as_ref()?.upstream_in_use(key) })
    }

    fn place<'a>(
        &'a self,
        _client: std::net::IpAddr,
        room: RoomKey,
        proposal: UpstreamName,
        replace: Option<UpstreamName>,
    ) -> Pin<Box<dyn Future<Output = Result<UpstreamName, RoomPlacementError>> + Send + 'a>> {
        Box::pin(async move {
            if self.refuses.load(Ordering::Relaxed) {
                return Err(RoomPlacementError::QuorumUnknown);
            }
            let mut rooms = self.rooms.lock();
            let known = rooms.entry(room).or_insert_with(|| proposal.clone());
            if replace.as_ref() == Some(known) {
                *known = proposal;
            }
            Ok(known.clone())
        })
    }
}

impl FakeRoomStore {
    /// Loses all rooms, like a flushed store.
    pub(crate) fn clear(&self) {
        self.rooms.lock().clear();
    }

    /// Moves every room to this upstream.
    pub(crate) fn move_all(&self, to: &UpstreamName) {
        self.rooms
            .lock()
            .values_mut()
            .for_each(|place| place.clone_from(to));
    }
}

pub(crate) struct FakeLease {
    ip: FloatingIpName,
    pub(crate) holds: AtomicBool,
}

impl LeaseCheck for FakeLease {
    fn ip(&self) -> &FloatingIpName {
        &self.ip
    }
    fn token(&self) -> Token {
        Token::new(1, 7)
    }
    fn holds(&self) -> bool {
        self.holds.load(Ordering::Relaxed)
    }
}

pub(crate) fn public() -> FloatingIpName {
    FloatingIpName::new("public").unwrap()
}

pub(crate) fn name(name: &str) -> UpstreamName {
    UpstreamName::new(name).unwrap()
}

/// Starts an upstream that responds with its name and the request, and echoes WebSocket messages.
pub(crate) async fn upstream(name: &'static str) -> SocketAddr {
    scripted(move |stream| serve(name, stream)).await
}

/// Starts an upstream that runs `script` on every connection.
pub(crate) async fn scripted<S: Future<Output = ()> + Send + 'static>(
    script: impl Fn(TcpStream) -> S + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(script(stream));
        }
    });
    address
}

/// Reads until the data ends with `end`, and returns all of it.
pub(crate) async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &[u8]) -> Vec<u8> {
    let mut read = Vec::new();
    let reading = async {
        while !read.ends_with(end) {
            read.push(stream.read_u8().await.unwrap());
        }
    };
    tokio::time::timeout(SOON, reading).await.unwrap();
    read
}

pub(crate) async fn serve(name: &'static str, mut stream: TcpStream) {
    let mut peeked = [0; 4_096];
    let count = stream.peek(&mut peeked).await.unwrap_or(0);
    if String::from_utf8_lossy(&peeked[..count])
        .to_lowercase()
        .contains("upgrade: websocket")
    {
        let mut socket = tokio_tungstenite::accept_async(stream).await.unwrap();
        socket.send(Message::text(name)).await.unwrap();
        while let Some(Ok(message)) = socket.next().await {
            if message.is_text() && socket.send(message).await.is_err() {
                return;
            }
        }
        return;
    }

    loop {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            match stream.read_u8().await {
                Ok(byte) => head.push(byte),
                Err(_) => return,
            }
        }

        let text = String::from_utf8_lossy(&head).into_owned();
        let length = text.lines().find_map(|line| {
            line.to_lowercase()
                .strip_prefix("content-length: ")?
                .parse()
                .ok()
        });
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body).await.unwrap();

        let answer = format!("{name}\n{text}{}", String::from_utf8_lossy(&body));
        let head = format!(
            "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nx-twinsite-token: 9.9\r\n\r\n",
            answer.len()
        );
        stream
            .write_all(format!("{head}{answer}").as_bytes())
            .await
            .unwrap();
    }
}

/// A WebSocket client.
pub(crate) type Client =
    tokio_tungstenite::WebSocketStream<tokio_tungstenite::MaybeTlsStream<TcpStream>>;

/// A proxy with a node's own address, and a floating one that the test holds.
pub(crate) struct TestProxy {
    pub(crate) proxy: Proxy,
    pub(crate) own: SocketAddr,
    pub(crate) floating: SocketAddr,
    pub(crate) authority: Arc<FakeLease>,
    pub(crate) book: Arc<FakeRoomStore>,
    pub(crate) state: State,
    pub(crate) log: tempfile::NamedTempFile,
}

impl TestProxy {
    pub(crate) async fn new(upstreams: &[(&str, SocketAddr)]) -> Self {
        Self::with(upstreams, |_| ()).await
    }

    /// Starts a proxy with a modified specification.
    pub(crate) async fn with(
        upstreams: &[(&str, SocketAddr)],
        change: impl FnOnce(&mut ClusterSpec),
    ) -> Self {
        let free = reserved_address();
        let book = Arc::new(FakeRoomStore::default());
        let log = tempfile::NamedTempFile::with_prefix("access-").unwrap();
        let options = ProxyOptions {
            access_log: Some(log.path().to_owned()),
            private_paths: vec![log.path().to_owned()],
            ..options(free)
        };
        let proxy = Proxy::start(options, Arc::clone(&book) as Arc<dyn RoomDirectory>).unwrap();
        let mut spec = spec::from_toml(&toml(upstreams)).unwrap();
        change(&mut spec);

        let mut state = State {
            spec: Some(Arc::new(spec)),
            ..State::default()
        };
        for (upstream, _) in upstreams {
            let record = VerdictRecord {
                health: Verdict::Healthy,
                since: WallTime::default(),
                evidence: Vec::new(),
            };
            state.verdicts.insert(name(upstream), record);
        }

        proxy.publish(&state);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        twinsite_proxy::configure_listener(&listener).unwrap();
        let floating = listener.local_addr().unwrap();
        let authority = Arc::new(FakeLease {
            ip: public(),
            holds: AtomicBool::new(true),
        });

        let acceptor = proxy.clone();
        let held = Arc::clone(&authority) as Arc<dyn LeaseCheck>;
        tokio::spawn(async move {
            loop {
                let (stream, client) = listener.accept().await.unwrap();
                acceptor.accept_floating(stream.into_std().unwrap(), client, floating, &held);
            }
        });

        Self {
            proxy,
            own: free,
            floating,
            authority,
            book,
            state,
            log,
        }
    }

    /// Waits for this many lines in the access log, and returns them.
    pub(crate) async fn access_log(&self, count: usize) -> Vec<serde_json::Value> {
        let text = || std::fs::read_to_string(self.log.path()).unwrap();
        until("lines in the access log", || {
            text().matches('\n').count() == count
        })
        .await;
        text()
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Modifies the specification or the replicated state, and publishes a new table.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut ClusterSpec, &mut State)) {
        let mut spec = self.state.spec.as_deref().unwrap().clone();
        change(&mut spec, &mut self.state);
        self.state.spec = Some(Arc::new(spec));
        self.proxy.publish(&self.state);
    }

    /// Sets a verdict. Unhealthy upstreams are gone.
    pub(crate) fn judge(&mut self, upstream: &str, health: Verdict) {
        self.set_verdict(upstream, health);
        self.proxy.review_upstreams(std::iter::empty(), |_| {
            Some(Reachability {
                gone: true,
                is_host_silent: false,
                silence: Duration::ZERO,
            })
        });
    }

    /// Marks an upstream as unhealthy and hung: it accepts connections but has answered no probe
    /// for an hour.
    pub(crate) fn judge_late(&mut self, upstream: &str) {
        self.set_verdict(upstream, Verdict::Unhealthy);
        self.proxy.review_upstreams(std::iter::empty(), |_| {
            Some(Reachability {
                gone: false,
                is_host_silent: false,
                silence: Duration::from_hours(1),
            })
        });
    }

    /// Marks an upstream as unhealthy, with a host that does not even refuse connections.
    pub(crate) fn judge_vanished(&mut self, upstream: &str) {
        self.set_verdict(upstream, Verdict::Unhealthy);
        self.proxy.review_upstreams(std::iter::empty(), |_| {
            Some(Reachability {
                gone: true,
                is_host_silent: true,
                silence: Duration::ZERO,
            })
        });
    }

    pub(crate) fn set_verdict(&mut self, upstream: &str, health: Verdict) {
        self.state.verdicts.get_mut(&name(upstream)).unwrap().health = health;
        self.proxy.publish(&self.state);
    }
}

/// Returns an address that refuses connections until a server with `SO_REUSEADDR` listens there.
///
/// The socket stays bound, so that the kernel gives its port to no other test.
pub(crate) fn reserved_address() -> SocketAddr {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    Box::leak(Box::new(socket)).local_addr().unwrap()
}

/// A node with one address of its own.
pub(crate) fn options(own: SocketAddr) -> ProxyOptions {
    ProxyOptions {
        node: NodeId(1),
        name: NodeName::new("gra-1").unwrap(),
        cluster: ClusterName::new("test").unwrap(),
        incarnation: Incarnation(5),
        cores: 2,
        own: vec![own],
        own_tls: Vec::new(),
        access_log: None,
        private_paths: Vec::new(),
        key_directory: std::path::PathBuf::new(),
        dial: DialMap::default(),
    }
}

/// Returns a specification whose timeouts are longer than [`SOON`].
fn toml(upstreams: &[(&str, SocketAddr)]) -> String {
    let mut text = r#"
        version = 1
        cluster = "test"
        profile = "lan"
        [[site]]
        name = "gra"
        announced_ip = "192.0.2.10"
        [[site]]
        name = "sbg"
        announced_ip = "198.51.100.10"
        [[site]]
        name = "wit"
        witness = true
        [[node]]
        id = 2
        name = "sbg-1"
        site = "sbg"
        peer = "127.0.0.2:7100"
        api = "127.0.0.2:7101"
        http = ["127.0.0.2:7102"]
        [[node]]
        id = 3
        name = "wit-1"
        site = "wit"
        kind = "witness"
        peer = "127.0.0.3:7100"
        api = "127.0.0.3:7101"
        [[node]]
        id = 1
        name = "gra-1"
        site = "gra"
        peer = "127.0.0.1:7100"
        api = "127.0.0.1:7101"
        http = ["127.0.0.1:7102"]
        [[floating_ip]]
        name = "public"
        address = "127.0.0.10"
        ports = [8080]
        provider = "loopback"
        [[route]]
        name = "rooms"
        path = "/rooms/*"
        room_query = "roomId"
        connect_timeout = "1m"
        tunnel_idle_timeout = "1m"
        [[route]]
        name = "web"
        path = "/web/*"
        balance = "first"
        connect_timeout = "1m"
        response_timeout = "1m"
        [proxy]
        body_bytes_max = 1000
        head_timeout = "1m"
    "#
    .to_owned();

    for (upstream, address) in upstreams {
        text.push_str(&format!(
            "\n[[upstream]]\nname = \"{upstream}\"\nsite = \"gra\"\naddress = \"{address}\"\n"
        ));
    }
    text
}

/// Sends one request on a new connection and returns the whole response as text.
pub(crate) async fn ask(to: SocketAddr, request: &str) -> String {
    let exchange = async {
        let mut stream = TcpStream::connect(to).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        std::io::Result::Ok(String::from_utf8_lossy(&answer).into_owned())
    };
    tokio::time::timeout(SOON, exchange)
        .await
        .unwrap()
        .unwrap_or_else(|error| format!("ERROR {error}"))
}

pub(crate) fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: meet.example.org\r\nConnection: close\r\n\r\n")
}

pub(crate) async fn websocket(to: SocketAddr, path: &str) -> Client {
    let url = format!("ws://{to}{path}");
    tokio::time::timeout(SOON, tokio_tungstenite::connect_async(url))
        .await
        .unwrap()
        .unwrap()
        .0
}
