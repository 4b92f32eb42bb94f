//! A single node with more clients than it can serve or has descriptors for. Its one upstream is
//! slow.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helpers end the test, and print measurements"
)]

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use twinsite_lab::layout::{API_PORT, HTTP_PORT, METRICS_PORT, PEER_PORT};
use twinsite_model::Profile;
use twinsite_tests::{CommandOutput, LoneNode, count, metric, program, run};

const SOON: Duration = Duration::from_secs(60);
/// The upstream's response time.
const WORK: Duration = Duration::from_millis(100);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: meet.example.org\r\n\r\n";

/// A node with its guardian. Both stop on drop.
struct Node {
    files: LoneNode,
    guardian: Child,
    process: Child,
    own: SocketAddr,
    metrics: SocketAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientOutcome {
    Answer(u16),
    /// The connection closed without a response.
    Silence,
    /// The client timed out.
    Nothing,
}

impl Node {
    /// Starts a node with this descriptor limit, and waits until it serves.
    async fn start(descriptors: u64, connections_max: u32) -> Self {
        let files = LoneNode::single(Profile::Wan);
        tokio::spawn(work_slowly(
            TcpListener::bind(files.layout.instances[0].address)
                .await
                .unwrap(),
        ));
        files.replace(
            "cluster.toml",
            "connections_max = 10000",
            &format!("connections_max = {connections_max}"),
        );

        let place = &files.layout.nodes[0];
        let layout = &files.layout;
        let metrics = SocketAddr::new(place.ip, METRICS_PORT);
        let text = files.read("node.toml") + &format!("\n[metrics]\nlisten = \"{metrics}\"\n");
        files.write("node.toml", &text);

        let own = layout.own_http(place);
        let guardian = files.spawn("guardian");
        let mut node = Command::new("sh");
        node.args(["-c", &format!("ulimit -n {descriptors}; exec \"$@\""), "sh"])
            .arg(program());
        node.args(["node", "--config"])
            .arg(files.path("node.toml"))
            .env("RUST_LOG", "warn,openraft=error");
        node.stderr(File::create(files.path("node.log")).unwrap());

        let node = node.spawn().unwrap();
        let this = Self {
            files,
            guardian,
            process: node,
            own,
            metrics,
        };
        this.until("it serves", async || {
            ask(this.own, this.client(0)).await.0 == ClientOutcome::Answer(200)
        })
        .await;
        this
    }

    /// Returns one of several client addresses, because a single one would run out of ports.
    fn client(&self, number: usize) -> IpAddr {
        self.files.layout.client(number % 50)
    }

    async fn until(&self, what: &str, wanted: impl AsyncFn() -> bool) {
        let deadline = Instant::now() + SOON;
        while !wanted().await {
            assert!(
                Instant::now() < deadline,
                "{what}: not within {SOON:?}; {}",
                self.log()
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn log(&self) -> String {
        self.files.read("node.log")
    }

    fn metric(&self, name: &str) -> f64 {
        metric(self.metrics, name).unwrap_or_default()
    }

    /// Runs `status` as an operator.
    fn status(&self) -> CommandOutput {
        run(&[
            "status",
            "--json",
            "--client",
            &self.files.path("client.toml").display().to_string(),
        ])
    }

    /// Returns a value from `/proc/PID/status`, in kB.
    fn memory(&self, line: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status
            .lines()
            .find_map(|text| text.strip_prefix(line))
            .unwrap();
        line.trim_matches([':', ' ', '\t', 'k', 'B'])
            .parse()
            .unwrap()
    }

    fn cpu_time(&self) -> Duration {
        let threads = fs::read_dir(format!("/proc/{}/task", self.process.id())).unwrap();
        let times = threads.filter_map(|thread| {
            let text = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
            text.split_whitespace().next()?.parse::<u64>().ok()
        });
        Duration::from_nanos(times.sum())
    }

    /// Returns the CPU time that the process uses during the next `time`.
    async fn busy_for(&self, time: Duration) -> Duration {
        let before = self.cpu_time();
        sleep(time).await;
        self.cpu_time().saturating_sub(before)
    }

    /// Sets the descriptor limit, and returns the previous one.
    fn set_descriptors(&self, limit: Rlimit) -> Rlimit {
        prlimit(
            Some(Pid::from_child(&self.process)),
            Resource::Nofile,
            limit,
        )
        .unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        for child in [&mut self.process, &mut self.guardian] {
            kill_process(Pid::from_child(child), Signal::TERM).ok();
            child.wait().ok();
        }
    }
}

/// Responds to every request after [`WORK`], with unlimited concurrency.
async fn work_slowly(listener: TcpListener) {
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        tokio::spawn(async move {
            while read_head(&mut stream).await.is_some() {
                sleep(WORK).await;
                if stream
                    .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")
                    .await
                    .is_err()
                {
                    return;
                }
            }
        });
    }
}

/// Reads an HTTP head, with any data that arrives with it.
async fn read_head(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    let mut bytes = [0; 4_096];
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let read = stream
            .read(&mut bytes)
            .await
            .ok()
            .filter(|read| *read > 0)?;
        head.extend(&bytes[..read]);
    }
    Some(head)
}

async fn connect(to: SocketAddr, from: IpAddr) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(from, 0)).unwrap();
    timeout(CLIENT_TIMEOUT, socket.connect(to)).await.ok()?.ok()
}

/// Sends one request on this connection. Returns the outcome and the response head.
async fn ask_on(stream: &mut TcpStream) -> (ClientOutcome, String) {
    let exchange = async {
        stream.write_all(REQUEST).await.ok()?;
        read_head(stream).await
    };

    match timeout(CLIENT_TIMEOUT, exchange).await {
        Ok(Some(head)) => {
            let head = String::from_utf8_lossy(&head).into_owned();
            let status = head
                .split(' ')
                .nth(1)
                .and_then(|status| status.parse().ok());
            (ClientOutcome::Answer(status.unwrap_or_default()), head)
        }
        Ok(None) => (ClientOutcome::Silence, String::new()),
        Err(_) => (ClientOutcome::Nothing, String::new()),
    }
}

/// Sends one request on a new connection.
async fn ask(to: SocketAddr, from: IpAddr) -> (ClientOutcome, String) {
    match connect(to, from).await {
        Some(mut stream) => ask_on(&mut stream).await,
        None => (ClientOutcome::Nothing, String::new()),
    }
}

/// Starts new clients at a fixed rate, regardless of the response times.
async fn storm(node: &Node, per_second: usize, lasts: Duration) -> Vec<(ClientOutcome, Duration)> {
    const TICKS: usize = 200;

    let mut ticks = tokio::time::interval(Duration::from_secs(1) / TICKS as u32);
    let began = Instant::now();
    let mut clients = JoinSet::new();
    let mut sent = 0;
    while began.elapsed() < lasts {
        ticks.tick().await;
        for _ in 0..per_second / TICKS {
            let to = node.own;
            let from = node.client(sent);
            sent += 1;
            clients.spawn(async move {
                let requested_at = Instant::now();
                (ask(to, from).await.0, requested_at.elapsed())
            });
        }
    }

    clients.join_all().await
}

/// Returns count, median and 99th percentile of the latencies with this outcome.
fn waited(of: &[(ClientOutcome, Duration)], wanted: ClientOutcome) -> (usize, Duration, Duration) {
    let mut times: Vec<_> = of
        .iter()
        .filter(|(got, _)| *got == wanted)
        .map(|(_, took)| *took)
        .collect();
    times.sort_unstable();

    let at = |percent| {
        times
            .get(times.len() * percent / 100)
            .copied()
            .unwrap_or_default()
    };
    (times.len(), at(50), at(99))
}

/// Records measurements for `cargo xtask accept`.
fn note(numbers: &Value) {
    println!("{numbers}");
    let Some(path) = std::env::var_os("TWINSITE_MEASURED") else {
        return;
    };
    let mut file = File::options()
        .create(true)
        .append(true)
        .open(path)
        .unwrap();
    writeln!(file, "{numbers}").unwrap();
}

/// Idle clients hold as many descriptors as they can get, but the node keeps its own reserve.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_leave_descriptors_to_the_node() {
    const DESCRIPTORS: u64 = 400;

    let node = Node::start(DESCRIPTORS, 10_000).await;
    let mut held = Vec::new();
    for number in 0..DESCRIPTORS as usize * 2 {
        held.push(connect(node.own, node.client(number)).await);
    }

    // A quarter is reserved for the node, and a client needs two.
    let clients = (DESCRIPTORS - DESCRIPTORS / 4) / 2;
    node.until(
        "as many as there is room for are served, and the others have been sent away",
        async || (node.metric("twinsite_proxy_open_connections") - clients as f64).abs() < 0.5,
    )
    .await;

    let (got, head) = ask(node.own, node.client(1)).await;
    assert_eq!(got, ClientOutcome::Answer(503), "{head}");
    assert!(
        head.contains("retry-after: 1\r\n") && head.contains("connection: close\r\n"),
        "{head}"
    );
    assert!(node.busy_for(Duration::from_secs(1)).await < Duration::from_millis(300));
    assert!(
        node.metric("process_open_fds") < DESCRIPTORS as f64 * 0.75,
        "the rest is the node's"
    );
    assert!(node.metric("twinsite_proxy_connections_refused_total{why=\"descriptors\"}") > 0.0);
    assert_eq!(
        node.status().json()["answered_by"],
        "gra-1",
        "an operator is answered"
    );

    let log = node.log();
    assert_eq!(
        log.matches("no descriptors left for clients").count(),
        1,
        "{log}"
    );
    assert!(
        log.contains(&format!(
            "may open {DESCRIPTORS} files, enough for {clients} connections"
        )),
        "{log}"
    );

    drop(held);
    node.until("there is room again", async || {
        ask(node.own, node.client(1)).await.0 == ClientOutcome::Answer(200)
    })
    .await;
}

/// With no descriptor left the node does not spin, and it recovers when descriptors are available
/// again.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_wait_when_no_descriptor_is_left() {
    let mut node = Node::start(400, 10_000).await;
    let floating = node.files.layout.floating;
    node.until("the address is served", async || {
        ask(floating, node.client(1)).await.0 == ClientOutcome::Answer(200)
    })
    .await;

    let token = node.status().json()["floating_ips"][0]["held_by"].clone();
    let open = fs::read_dir(format!("/proc/{}/fd", node.process.id()))
        .unwrap()
        .count() as u64;
    let usual = node.set_descriptors(Rlimit {
        current: Some(open),
        maximum: Some(400),
    });

    let place = &node.files.layout.nodes[0];
    let ports =
        [PEER_PORT, API_PORT, METRICS_PORT, HTTP_PORT].map(|port| SocketAddr::new(place.ip, port));
    let mut waiting = Vec::new();
    for number in 0..10 {
        for to in ports.into_iter().chain([floating]) {
            waiting.push(connect(to, node.client(number)).await);
        }
    }

    let busy = node.busy_for(Duration::from_secs(2)).await;
    assert!(
        busy < Duration::from_millis(400),
        "{busy:?} in two idle seconds"
    );
    assert!(node.process.try_wait().unwrap().is_none(), "{}", node.log());

    let log = node.log();
    assert!(
        log.contains("raise LimitNOFILE")
            && log.matches("cannot accept").count() <= ports.len() + 1,
        "{log}"
    );

    node.set_descriptors(usual);
    drop(waiting);
    for to in [node.own, floating] {
        node.until("all goes on", async || {
            ask(to, node.client(1)).await.0 == ClientOutcome::Answer(200)
        })
        .await;
    }

    assert!(node.metric("twinsite_accept_failures_total{at=\"api\"}") > 0.0);
    assert_eq!(
        node.status().json()["floating_ips"][0]["held_by"],
        token,
        "the address was given up"
    );
}

/// The overload takes every core.
mod alone {
    use super::*;

    /// Resource use stays within its limits, admitted clients are served as usual, and the others
    /// are rejected quickly.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn tenfold_overload_is_shed() {
        const ROOM: u32 = 20;
        /// Number of concurrent overload responses with 4,096 descriptors.
        const GOODBYES: u32 = 256;
        /// The default size limit of a request head.
        const KB_EACH: u64 = 64;
        let node = Node::start(4_096, ROOM).await;
        let seconds = count("TWINSITE_OVERLOAD_SECONDS", 4);
        let capacity = ROOM as usize * 1_000 / WORK.as_millis() as usize;
        let before = node.memory("VmRSS");
        let all = storm(&node, 10 * capacity, Duration::from_secs(seconds as u64)).await;
        let (good, good_50, good_99) = waited(&all, ClientOutcome::Answer(200));
        let (rejected, rejected_50, rejected_99) = waited(&all, ClientOutcome::Answer(503));
        let grown = node.memory("VmHWM") - before;
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        let numbers = json!({
            "seconds": seconds,
            "clients": all.len(),
            "served": good,
            "told": rejected,
            "grown_kb": grown,
            "served_ms": [ms(good_50), ms(good_99)],
            "told_ms": [ms(rejected_50), ms(rejected_99)],
        });
        note(&numbers);
        assert!(
            good > seconds * capacity / 2,
            "too few clients were served: {numbers}"
        );
        assert!(
            good_99 < WORK + Duration::from_secs(1),
            "admitted clients wait: {numbers}"
        );
        assert!(
            rejected > (all.len() - good) * 8 / 10,
            "most of the others get no refusal: {numbers}"
        );
        assert!(
            rejected_99 < Duration::from_secs(1),
            "the refusals are late: {numbers}"
        );
        assert_eq!(
            waited(&all, ClientOutcome::Nothing).0,
            0,
            "some wait in vain: {numbers}"
        );
        assert!(
            grown < u64::from(ROOM + GOODBYES) * KB_EACH,
            "memory: {numbers}"
        );
        let refused =
            node.metric("twinsite_proxy_connections_refused_total{why=\"connections_max\"}");
        assert!(
            refused >= rejected as f64,
            "{refused} were counted: {numbers}"
        );
        assert_eq!(
            node.log().matches("the node is full").count(),
            1 + seconds / 30,
            "{}",
            node.log()
        );

        let requested_at = Instant::now();
        assert_eq!(
            ask(node.own, node.client(1)).await.0,
            ClientOutcome::Answer(200),
            "it is over"
        );
        assert!(
            requested_at.elapsed() < 5 * WORK,
            "{:?} when it was over",
            requested_at.elapsed()
        );
        node.until("no trace of it is left", async || {
            node.metric("twinsite_proxy_open_connections") == 0.0
        })
        .await;
    }
}
