//! Tests with real processes. The child that listens, dies or hangs is this test program, run
//! again.

use super::*;
use parking_lot::Mutex;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use twinsite_floating_ip::boot_now;
use twinsite_floating_ip::{AddressProvider, ConnectionAcceptor};
use twinsite_floating_ip::{Loopback, address_is_free};
use twinsite_model::BootTime;
use twinsite_test_support::passed_in_own_process;

const CHILD: &str = "TWINSITE_TEST_HOLDER";
const SLACK: Duration = Duration::from_millis(100);
const LEASE: Duration = Duration::from_millis(1_500);
/// For the tests of the order of kill and lease. The slack covers the delays of a loaded machine.
const LONG_LEASE: Duration = Duration::from_secs(5);
const LONG_SLACK: Duration = Duration::from_secs(3);
const SOON: Duration = Duration::from_secs(30);

#[derive(Default)]
struct ReleaseRecorder(Mutex<Vec<(EndedToken, BootTime)>>);

impl ReleaseObserver for ReleaseRecorder {
    fn ended(&self, ended: EndedToken) {
        self.0.lock().push((ended, boot_now()));
    }
}

struct NullAcceptor;
impl ConnectionAcceptor for NullAcceptor {
    fn accept(&self, _: TcpStream, _: SocketAddr, _: SocketAddr) {}
}

fn ip() -> FloatingIpName {
    FloatingIpName::new("public").unwrap()
}

/// Not a test: the main function of the child process, which holds an address and may renew its
/// lease.
#[test]
fn child_that_holds() {
    let Ok(arguments) = std::env::var(CHILD) else {
        return;
    };

    let (data, rest) = arguments.split_once('|').unwrap();
    let (address, mode) = rest.split_once('|').unwrap();
    let address: SocketAddr = address.parse().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();

    runtime.block_on(async {
        let client = connected(|| GuardianClient::connect(Path::new(data), Incarnation(7))).await;
        let provider = Loopback::new(address.ip(), &[address.port()], |_| Arc::new(NullAcceptor));
        let token = Token::new(1, 5);
        let holding = || HeldAddress {
            ip: ip(),
            addresses: vec![address],
            interface: None,
            token,
        };

        let (lease, slack) = match mode {
            "lasting" => (Duration::from_hours(1), SLACK),
            "long" | "again" | "abandons" => (LONG_LEASE, LONG_SLACK),
            _ => (LEASE, SLACK),
        };
        let until = boot_now() + lease;
        client.holding(holding(), until, slack).unwrap();
        provider.hold(token, until).await.unwrap();
        println!("holding until {}", until.0.as_nanos());

        loop {
            tokio::time::sleep(Duration::from_millis(50)).await;
            match mode {
                "renewed" => client
                    .holding(holding(), boot_now() + lease, SLACK)
                    .unwrap(),
                "again" => {
                    // The connection breaks, the process reconnects, and then it hangs.
                    let held = [(holding(), until, slack)];
                    drop(client);
                    let line =
                        connected(|| GuardianClient::dial(Path::new(data), Incarnation(7))).await;
                    let _new = line.begin(held).unwrap();
                    println!("hangs");
                    std::thread::sleep(Duration::from_secs(60));
                    return;
                }
                "abandons" => {
                    // The process connects again, but hangs before it takes the acknowledgement.
                    drop(client);
                    let path = socket_path(Path::new(data));
                    let mut stream = std::os::unix::net::UnixStream::connect(path).unwrap();
                    stream.shutdown(std::net::Shutdown::Read).unwrap();
                    let hello = protocol::Frame::Hello {
                        incarnation: Incarnation(7),
                    };
                    stream.write_all(&protocol::encode(&hello)).unwrap();

                    println!("hangs");
                    std::thread::sleep(Duration::from_secs(60));
                    return;
                }
                "let-go" => {
                    provider.release().await.unwrap();
                    client.released(&ip(), token).unwrap();
                    println!("let go");
                    tokio::time::sleep(Duration::from_secs(60)).await;
                }
                _ => {}
            }
        }
    });
}

struct HolderProcess {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
    /// The end of its first lease.
    until: BootTime,
}

impl HolderProcess {
    fn start(data: &Path, address: SocketAddr, mode: &str) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "tests::child_that_holds", "--nocapture"])
            .env(CHILD, format!("{}|{address}|{mode}", data.display()))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let until =
            lines.find_map(|line| line.unwrap().split_once("holding until ")?.1.parse().ok());
        Self {
            child,
            lines,
            until: BootTime(Duration::from_nanos(until.expect("the child ended early"))),
        }
    }

    fn expect_line(&mut self, wanted: &str) {
        assert!(
            self.lines
                .by_ref()
                .any(|line| line.unwrap().contains(wanted)),
            "the child ended early"
        );
    }

    fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, signal).unwrap();
    }
}

impl Drop for HolderProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

struct GuardianFixture {
    data: tempfile::TempDir,
    heard: Arc<ReleaseRecorder>,
    stop: CancellationToken,
    guardian: tokio::task::JoinHandle<()>,
}

impl GuardianFixture {
    async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let heard = Arc::new(ReleaseRecorder::default());
        let stop = CancellationToken::new();
        let guardian = begin(data.path(), &heard, &stop);
        until(SOON, || socket_path(data.path()).exists()).await;
        Self {
            data,
            heard,
            stop,
            guardian,
        }
    }

    /// Stops the guardian and all its tasks.
    async fn end(&mut self) {
        self.stop.cancel();
        (&mut self.guardian).await.unwrap();
    }

    fn begin_again(&mut self) {
        self.stop = CancellationToken::new();
        self.guardian = begin(self.data.path(), &self.heard, &self.stop);
    }

    async fn ended(&self, timeout: Duration) -> (EndedToken, BootTime) {
        until(timeout, || !self.heard.0.lock().is_empty()).await;
        self.heard.0.lock()[0].clone()
    }
}

fn begin(
    data: &Path,
    heard: &Arc<ReleaseRecorder>,
    stop: &CancellationToken,
) -> tokio::task::JoinHandle<()> {
    let config = GuardianConfig {
        data: data.to_owned(),
    };
    let releases = Arc::clone(heard);
    let stopped = stop.clone();
    tokio::spawn(async move { run(&config, releases, stopped).await.unwrap() })
}

/// Retries like a node, because a starting or busy guardian may not respond in time.
async fn connected<T, F: Future<Output = Result<T, GuardianError>>>(connect: impl Fn() -> F) -> T {
    let deadline = Instant::now() + SOON;
    loop {
        match connect().await {
            Ok(connection) => return connection,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn until(timeout: Duration, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + timeout;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "did not come true within {timeout:?}"
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_is_released_once_and_only_when_the_address_is_free() {
    if passed_in_own_process() {
        return;
    }

    let guarded = GuardianFixture::start().await;
    let address = "127.44.7.1:8180".parse().unwrap();
    let holder = HolderProcess::start(guarded.data.path(), address, "lasting");
    assert!(!address_is_free(address).unwrap());

    holder.signal(rustix::process::Signal::KILL);
    let (ended, _) = guarded.ended(SOON).await;
    assert_eq!(
        ended,
        EndedToken {
            ip: ip(),
            token: Token::new(1, 5),
            incarnation: Incarnation(7)
        }
    );
    assert!(address_is_free(address).unwrap());
    guarded.stop.cancel();
    assert_eq!(guarded.heard.0.lock().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_holder_is_killed_before_its_lease_expires() {
    let guarded = GuardianFixture::start().await;
    let address = "127.44.7.2:8180".parse().unwrap();
    let mut holder = HolderProcess::start(guarded.data.path(), address, "long");
    holder.signal(rustix::process::Signal::STOP);

    let (_, at) = guarded.ended(SOON).await;
    assert!(
        (holder.until - LONG_SLACK..holder.until).contains(&at),
        "ended at {at:?}, lease until {:?}",
        holder.until
    );

    let status = holder.child.wait().unwrap();
    assert_eq!(
        std::os::unix::process::ExitStatusExt::signal(&status),
        Some(9)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_holder_with_an_expired_lease_is_killed() {
    let guarded = GuardianFixture::start().await;
    let mut holder = HolderProcess::start(
        guarded.data.path(),
        "127.44.7.3:8180".parse().unwrap(),
        "not-renewed",
    );
    guarded.ended(SOON).await;
    assert!(!holder.child.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_guardian_kills_a_hung_holder() {
    if passed_in_own_process() {
        return;
    }

    let mut guarded = GuardianFixture::start().await;
    let mut holder = HolderProcess::start(
        guarded.data.path(),
        "127.44.7.5:8180".parse().unwrap(),
        "renewed",
    );
    holder.signal(rustix::process::Signal::STOP);
    guarded.end().await;
    guarded.begin_again();

    // The holder is killed even if the first guardian had not yet recorded its address.
    let mut status = None;
    let deadline = Instant::now() + SOON;
    while status.is_none() {
        assert!(Instant::now() < deadline, "a hung holder still runs");
        status = holder.child.try_wait().unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert_eq!(
        status.and_then(|status| std::os::unix::process::ExitStatusExt::signal(&status)),
        Some(9)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_guardian_reports_a_missed_exit() {
    if passed_in_own_process() {
        return;
    }
    let mut guarded = GuardianFixture::start().await;
    let mut holder = HolderProcess::start(
        guarded.data.path(),
        "127.44.7.6:8180".parse().unwrap(),
        "lasting",
    );
    // The record contains the name of the address in clear text.
    let record = guarded.data.path().join("guardian.record");
    let noted = || {
        std::fs::read(&record)
            .unwrap()
            .windows(6)
            .any(|bytes| bytes == b"public")
    };
    until(SOON, noted).await;
    guarded.end().await;
    holder.signal(rustix::process::Signal::KILL);
    holder.child.wait().unwrap();
    guarded.begin_again();
    let (ended, _) = guarded.ended(SOON).await;
    assert_eq!(
        (ended.token, ended.incarnation),
        (Token::new(1, 5), Incarnation(7))
    );

    guarded.end().await;
    guarded.begin_again();
    // The guardian listens only after it has read the previous record.
    let socket = socket_path(guarded.data.path());
    until(SOON, || {
        std::os::unix::net::UnixStream::connect(&socket).is_ok()
    })
    .await;
    assert_eq!(guarded.heard.0.lock().len(), 1, "it is reported once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_connection_inherits_the_held_addresses() {
    is_killed_after_reconnecting("127.44.7.7:8180", "again").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_connection_does_not_end_the_watch() {
    is_killed_after_reconnecting("127.44.7.17:8180", "abandons").await;
}

async fn is_killed_after_reconnecting(address: &str, mode: &str) {
    let guarded = GuardianFixture::start().await;
    let mut holder = HolderProcess::start(guarded.data.path(), address.parse().unwrap(), mode);
    holder.expect_line("hangs");

    let (ended, at) = guarded.ended(SOON).await;
    assert_eq!(ended.token, Token::new(1, 5));
    assert!(
        at < holder.until + LONG_SLACK,
        "a next owner may have begun"
    );
    assert_eq!(guarded.heard.0.lock().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_released_is_not_killed() {
    let guarded = GuardianFixture::start().await;
    let mut holder = HolderProcess::start(
        guarded.data.path(),
        "127.44.7.4:8180".parse().unwrap(),
        "let-go",
    );
    holder.expect_line("let go");
    tokio::time::sleep(LEASE + 3 * SLACK).await;
    assert!(
        holder.child.try_wait().unwrap().is_none(),
        "it was killed although it holds no address"
    );

    holder.signal(rustix::process::Signal::KILL);
    holder.child.wait().unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(
        guarded.heard.0.lock().is_empty(),
        "no address was held, so no token ended"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_guardian_is_refused_and_a_stale_socket_replaced() {
    if passed_in_own_process() {
        return;
    }
    let guarded = GuardianFixture::start().await;
    let config = GuardianConfig {
        data: guarded.data.path().to_owned(),
    };
    let second = run(
        &config,
        Arc::new(ReleaseRecorder::default()),
        CancellationToken::new(),
    )
    .await;
    assert!(
        matches!(second, Err(GuardianError::AlreadyGuarded { .. })),
        "{second:?}"
    );
    let client = connected(|| GuardianClient::connect(guarded.data.path(), Incarnation(1))).await;
    client
        .holding(
            HeldAddress {
                ip: ip(),
                addresses: Vec::new(),
                interface: None,
                token: Token::new(1, 1),
            },
            boot_now(),
            Duration::from_hours(1),
        )
        .unwrap();

    let empty = tempfile::tempdir().unwrap();
    let absent = GuardianClient::connect(empty.path(), Incarnation(1)).await;
    assert!(
        absent.is_err_and(
            |error| error.retryable() && error.to_string().contains("twinsite guardian")
        )
    );
    // a stale socket
    drop(std::os::unix::net::UnixListener::bind(socket_path(empty.path())).unwrap());
    let stop = CancellationToken::new();
    let config = GuardianConfig {
        data: empty.path().to_owned(),
    };
    let stopped = stop.clone();
    let guardian =
        tokio::spawn(
            async move { run(&config, Arc::new(ReleaseRecorder::default()), stopped).await },
        );
    let client = connected(|| GuardianClient::connect(empty.path(), Incarnation(1))).await;
    stop.cancel();
    guardian.await.unwrap().unwrap();
    drop(client);
}
