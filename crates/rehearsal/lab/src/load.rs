//! The clients of a drill. They use the floating address from many source addresses and record all
//! observations.
//!
//! * **New connections** (every 2 ms by default) send one request each, to see which node responds.
//! * **Keep-alive clients** are patient. They wait up to `REQUEST_TIMEOUT` for a listener, and
//!   retry on a new connection if a used one breaks before the response. A request that still fails
//!   is a failed request. Every attempt that a retry hides is counted too.
//! * **Participants** join rooms over WebSocket and reconnect as Socket.IO does.
//! * **Downloads** fetch a large response five times a second, if the caller starts them.
//!
//! An abandoned connection or tunnel is kept and probed further, to detect an old owner that
//! resumes and responds on it.

mod downloads;
mod participants;
mod plan;
mod requests;
mod sampling;

use twinsite_drill::scenario::load_plan::LoadPlan;

use crate::layout::Layout;
use plan::Client;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use twinsite_drill::measure::Recorder;

/// The running clients. They stop on drop.
#[derive(Debug)]
pub struct LoadGenerator {
    client: Client,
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
