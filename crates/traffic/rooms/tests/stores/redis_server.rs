//! A real `redis-server` per test, on a free port and in its own folder.

use crate::contract::StoreUnderTest;
use crate::{TIMEOUT, up};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use twinsite_model::{ClusterName, NodeId, SessionToken};
use twinsite_rooms::{PinStore, RedisConfig, RedisStore};
use twinsite_test_support::require;

/// A server process, killed on drop.
pub(crate) struct RedisServer {
    process: Process,
    folder: Arc<TempDir>,
    file: Option<String>,
    arguments: Vec<String>,
    /// Where it listens without TLS.
    pub(crate) port: u16,
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // A stopped process can be killed, too.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Returns a port that refuses connections until a server with `SO_REUSEADDR` listens there.
///
/// The socket stays bound, so that the kernel gives its port to no other test.
pub(crate) fn reserved_port() -> u16 {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    Box::leak(Box::new(socket)).local_addr().unwrap().port()
}

impl RedisServer {
    /// Starts one with a configuration file and these further arguments.
    pub(crate) async fn configured(file: &str, arguments: &[&str]) -> Option<Self> {
        // The configuration file must precede all arguments.
        Self::begin(Some(file.to_owned()), arguments).await
    }

    /// Starts a server with these extra arguments and waits until it accepts connections. Returns
    /// `None` if the test is skipped.
    pub(crate) async fn start(arguments: &[&str]) -> Option<Self> {
        Self::begin(None, arguments).await
    }

    async fn begin(file: Option<String>, arguments: &[&str]) -> Option<Self> {
        require("redis-server")?;
        let folder = Arc::new(tempfile::tempdir().unwrap());

        // Redis enters the file's `dir` immediately, and only an installed package has that folder.
        let file = file.map(|file| {
            let copy = folder.path().join("redis.conf");
            std::fs::write(
                &copy,
                std::fs::read_to_string(file)
                    .unwrap()
                    .replace("\ndir ", "\n# dir "),
            )
            .unwrap();
            copy.display().to_string()
        });

        let mut server = Self::spawn(reserved_port(), folder, file, own(arguments));
        assert!(
            server.answers().await,
            "redis-server does not start: {}",
            log(server.folder.path())
        );
        Some(server)
    }

    fn spawn(
        port: u16,
        folder: Arc<TempDir>,
        file: Option<String>,
        arguments: Vec<String>,
    ) -> Self {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(folder.path().join("log"))
            .unwrap();
        let process = Command::new("redis-server")
            .args(&file)
            .args(["--bind", "127.0.0.1", "--save", "", "--dir"])
            .arg(folder.path())
            .args(["--port", &port.to_string()])
            .args(&arguments)
            .stdin(Stdio::null())
            .stdout(log)
            .spawn()
            .unwrap();

        Self {
            process: Process(process),
            folder,
            file,
            arguments,
            port,
        }
    }

    async fn answers(&mut self) -> bool {
        let begun = Instant::now();
        while begun.elapsed() < TIMEOUT {
            if self.process.0.try_wait().unwrap().is_some() {
                return false;
            }
            if tokio::net::TcpStream::connect(("127.0.0.1", self.port))
                .await
                .is_ok()
            {
                return true;
            }
            sleep(Duration::from_millis(10)).await;
        }
        panic!("redis-server does not answer: {}", log(self.folder.path()));
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    pub(crate) fn kill(&mut self) {
        self.process.0.kill().unwrap();
        self.process.0.wait().unwrap();
    }

    /// Starts it again on the same port, with further arguments.
    pub(crate) async fn start_again(&mut self, arguments: &[&str]) {
        let mut all = self.arguments.clone();
        all.extend(own(arguments));
        *self = Self::spawn(self.port, Arc::clone(&self.folder), self.file.clone(), all);
        assert!(
            self.answers().await,
            "redis-server does not start again: {}",
            log(self.folder.path())
        );
    }

    /// Sends a signal, for example to stop or continue the process.
    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        let process = rustix::process::Pid::from_child(&self.process.0);
        rustix::process::kill_process(process, signal).unwrap();
        if signal == rustix::process::Signal::STOP {
            rustix::process::waitpid(Some(process), rustix::process::WaitOptions::UNTRACED)
                .unwrap();
        }
    }

    /// Runs a command and returns the response.
    pub(crate) async fn ask<T: redis::FromRedisValue>(&self, words: &[&str]) -> T {
        redis::cmd(words[0])
            .arg(&words[1..])
            .query_async(&mut self.connect().await)
            .await
            .unwrap()
    }

    /// Opens a connection. The client's default timeouts are too short for a busy machine.
    pub(crate) async fn connect(&self) -> redis::aio::MultiplexedConnection {
        let config = redis::AsyncConnectionConfig::new()
            .set_connection_timeout(Some(TIMEOUT))
            .set_response_timeout(Some(TIMEOUT));
        redis::Client::open(self.url())
            .unwrap()
            .get_multiplexed_async_connection_with_config(&config)
            .await
            .unwrap()
    }
}

fn own(arguments: &[&str]) -> Vec<String> {
    arguments
        .iter()
        .map(|argument| (*argument).to_owned())
        .collect()
}

fn log(folder: &Path) -> String {
    std::fs::read_to_string(folder.join("log")).unwrap_or_default()
}

/// Returns the default store configuration with faster retries, and with periods that outlast a
/// test.
pub(crate) fn config(url: &str, ca_file: Option<&Path>) -> RedisConfig {
    let mut config =
        RedisConfig::new(ClusterName::new("meet").unwrap(), NodeId(1), url, ca_file).unwrap();
    config.response_timeout = 3 * TIMEOUT;
    config.settle = 3 * TIMEOUT;
    config.beat_interval = Duration::from_millis(100);
    config.backoff_max = Duration::from_millis(200);
    config
}

/// A Redis store on a test server.
pub(crate) struct RedisFixture<'a> {
    pub(crate) server: &'a RedisServer,
    pub(crate) store: RedisStore,
    epoch: u64,
}

impl<'a> RedisFixture<'a> {
    pub(crate) async fn start(server: &'a RedisServer) -> Self {
        let store = RedisStore::start(config(&server.url(), None));
        up(&store).await;
        Self {
            server,
            store,
            epoch: 0,
        }
    }
}

impl StoreUnderTest for RedisFixture<'_> {
    fn store(&self) -> &dyn PinStore {
        &self.store
    }

    fn raise(&mut self) -> SessionToken {
        self.epoch += 1;
        SessionToken::new(1, self.epoch)
    }

    async fn forget(&mut self) -> bool {
        let _: String = self.server.ask(&["FLUSHALL"]).await;
        true
    }
}
