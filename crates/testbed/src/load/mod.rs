//! The clients of a drill. They use the floating address from many source addresses and record all observations.
//!
//! * **New connections** (every 2 ms by default) send one request each, to see which node responds.
//! * **Keep-alive clients** are patient. They wait up to [`REQUEST_TIMEOUT`] for a listener, and retry on a
//!   new connection if a used one breaks before the response. A request that still fails is a failed request.
//!   Every attempt that a retry hides is counted too.
//! * **Participants** join rooms over WebSocket and reconnect as Socket.IO does.
//! * **Downloads** fetch a large response five times a second, if the caller starts them.
//!
//! An abandoned connection or tunnel is kept and probed further, to detect an old owner that resumes and responds on it.

mod downloads;
pub mod http;
mod participants;
mod requests;
mod sampling;

pub use requests::IDENTITY_PATH;

use crate::layout::Layout;
use crate::measure::Recorder;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long a client waits for a response or a listener before its request fails.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of the load generator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadPlan {
    /// Number of keep-alive clients.
    pub http_clients: usize,
    /// Each keep-alive client's pause between requests.
    pub http_pause: Duration,
    /// The requested path.
    pub path: String,
    /// Interval between new connections.
    pub connect_every: Duration,
    /// Number of participants.
    pub participants: usize,
    /// Number of rooms.
    pub rooms: usize,
    /// Interval between a participant's messages.
    pub say_every: Duration,
    /// How long a participant waits for an echo before it abandons its WebSocket.
    pub silence_max: Duration,
    /// The first pause before a participant reconnects; doubled with every further attempt, ±50 %.
    pub reconnect: Duration,
    /// The longest pause before a participant reconnects.
    pub reconnect_max: Duration,
    /// The addresses through which participants connect.
    pub entry: ParticipantEntry,
    /// Whether participants log in before they join a room, and stay logged in.
    pub logins: bool,
}

/// The addresses through which participants connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ParticipantEntry {
    /// Through the floating address.
    #[default]
    Floating,
    /// Through the floating address and every node's own address, in turn.
    AllNodes,
}

/// The running clients. They stop on drop.
#[derive(Debug)]
pub struct LoadGenerator {
    client: Client,
}

/// The state that all clients share.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    floating: SocketAddr,
    recorder: Arc<Recorder>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Client {
    /// Runs a task until it ends or the load is stopped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move { stop.run_until_cancelled(task).await });
    }
}

impl LoadGenerator {
    /// Starts the clients. Needs a tokio runtime.
    pub fn start(plan: &LoadPlan, layout: &Layout) -> Self {
        let client = Client {
            floating: layout.floating,
            recorder: Arc::new(Recorder::default()),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        sampling::start(&client, layout);
        requests::start(&client, plan, layout);
        participants::start(&client, plan, layout);
        Self { client }
    }

    /// Starts the large downloads. They count in no other figure.
    pub fn start_downloads(&self, layout: &Layout) {
        downloads::start(&self.client, layout);
    }

    /// Returns the clients' recorder.
    pub fn recorder(&self) -> &Arc<Recorder> {
        &self.client.recorder
    }

    /// Stops the clients and waits for their tasks.
    pub async fn stop(&self) {
        self.client.stop.cancel();
        self.client.tasks.close();
        self.client.tasks.wait().await;
    }
}

impl Drop for LoadGenerator {
    fn drop(&mut self) {
        self.client.stop.cancel();
    }
}
