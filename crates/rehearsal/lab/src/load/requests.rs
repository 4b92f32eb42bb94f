//! The HTTP clients: new connections, and browsers with keep-alive.

use super::plan::Client;
use crate::layout::Layout;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use twinsite_drill::http_client::{
    self as http, ClientResponse, Failure, IDENTITY_PATH, KeepAliveConnection, REQUEST_TIMEOUT,
};
use twinsite_drill::measure::{self, Kind};
use twinsite_drill::scenario::load_plan::LoadPlan;

/// Timeout for a new connection with its one request.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay before a browser retries a failed connection attempt.
const CONNECT_AGAIN: Duration = Duration::from_millis(5);
/// Interval between requests on an abandoned connection.
const ASK_OLD_EVERY: Duration = Duration::from_millis(100);
/// Number of source addresses for new connections. They are the first in the clients' block.
const PROBE_ADDRESSES: usize = 32;

pub(super) fn start(client: &Client, plan: &LoadPlan, layout: &Layout) {
    let sources: Vec<_> = (0..PROBE_ADDRESSES).map(|n| layout.client(n)).collect();
    client.spawn(connect_loop(client.clone(), sources, plan.connect_every));
    for n in 0..plan.http_clients {
        let browser = Browser {
            client: client.clone(),
            source: layout.client(PROBE_ADDRESSES + n),
            path: plan.path.clone(),
            connection: None,
        };
        client.spawn(browser.browse(plan.http_pause));
    }
}

async fn connect_loop(client: Client, sources: Vec<IpAddr>, every: Duration) {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for source in sources.into_iter().cycle() {
        ticks.tick().await;
        let probe = client.clone();
        client.spawn(async move {
            let sent = Instant::now();
            let outcome =
                http::get_once(source, probe.floating, IDENTITY_PATH, PROBE_TIMEOUT).await;
            if let Ok(answer) = &outcome {
                note(&probe, Kind::NewConnection, sent, answer);
            }
            probe.recorder.connect(outcome.map(drop));
        });
    }
}

fn note(client: &Client, kind: Kind, sent: Instant, answer: &ClientResponse) {
    client.recorder.answer(measure::ResponseRecord {
        kind,
        sent: Some(sent),
        received: Instant::now(),
        identity: answer.identity.clone(),
        floating: true,
    });
}

struct Browser {
    client: Client,
    source: IpAddr,
    path: String,
    connection: Option<KeepAliveConnection>,
}

impl Browser {
    async fn browse(mut self, pause: Duration) {
        loop {
            // Add jitter, so that the clients are not synchronised.
            sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
            match self.request().await {
                Ok(retried) => self.client.recorder.request_ok(retried),
                Err(failure) => self.client.recorder.request_failed(failure),
            }
        }
    }

    /// Performs one request as a browser's user sees it. Returns whether it needed a retry.
    async fn request(&mut self) -> Result<bool, Failure> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut retried = false;
        if let Some(connection) = self.connection.take() {
            match self.attempt(connection, deadline).await {
                Ok(()) => return Ok(false),
                // Closed while idle: no request was lost, and HTTP allows this at any time.
                Err(Failure::Closed) => retried = true,
                // Broken with the request in flight: a GET on a reused connection is retried once.
                Err(failure @ Failure::Broken) => {
                    self.client.recorder.attempt_failed(failure);
                    retried = true;
                }
                Err(failure) => return Err(failure),
            }
        }

        let connection = loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match KeepAliveConnection::open(self.source, self.client.floating, left, false).await {
                Ok(connection) => break connection,
                Err(failure) if left <= CONNECT_AGAIN => return Err(failure),
                Err(failure) => {
                    self.client.recorder.attempt_failed(failure);
                    retried = true;
                    sleep(CONNECT_AGAIN).await;
                }
            }
        };
        self.attempt(connection, deadline).await.map(|()| retried)
    }

    /// Sends a request from a separate task, which keeps waiting for the response after the browser
    /// has timed out.
    async fn attempt(
        &mut self,
        mut connection: KeepAliveConnection,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let client = self.client.clone();
        let path = self.path.clone();
        let (done, outcome) = tokio::sync::oneshot::channel();
        self.client.spawn(async move {
            let sent = Instant::now();
            let answer = connection.get(client.floating, &path, Duration::MAX).await;
            if let Ok(answer) = &answer {
                note(&client, Kind::KeepAlive, sent, answer);
            }
            if let Err((connection, Ok(_))) = done.send((connection, answer)) {
                probe_abandoned_connection(&client, connection, &path).await;
            }
        });

        let left = deadline.saturating_duration_since(Instant::now());
        let (connection, answer) = timeout(left, outcome)
            .await
            .map_err(|_| Failure::TimedOut)?
            .map_err(|_| Failure::Broken)?;
        if !answer?.closes {
            self.connection = Some(connection);
        }
        Ok(())
    }
}

/// Keeps sending requests on an abandoned connection. No node should respond there any more.
async fn probe_abandoned_connection(
    client: &Client,
    mut connection: KeepAliveConnection,
    path: &str,
) {
    loop {
        sleep(ASK_OLD_EVERY).await;
        let sent = Instant::now();
        match connection.get(client.floating, path, Duration::MAX).await {
            Ok(answer) => note(client, Kind::KeepAlive, sent, &answer),
            Err(_) => return,
        }
    }
}
