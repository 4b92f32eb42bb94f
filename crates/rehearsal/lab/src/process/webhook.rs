//! Receives the notifications of a lab's cluster, so that the audit knows which alarms reached an
//! operator. Like a real receiver it is beyond the router, so a host needs its public uplink to
//! reach it.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use twinsite_connector::http_server::{self, Limits};

/// The longest notification, in bytes.
const BODY_MAX: usize = 64 * 1024;
/// Maximum number of different alarms.
const ALARMS_MAX: usize = 256;
const LIMITS: Limits = Limits::new(256, Duration::from_secs(10));

/// Number of alarms of each name that no later message has ended.
#[derive(Debug, Default)]
struct OpenAlarms(BTreeMap<String, u32>);

impl OpenAlarms {
    fn receive(&mut self, body: &[u8]) {
        #[derive(Deserialize)]
        struct Notification {
            urgency: String,
            about: String,
        }

        let Ok(Notification { urgency, about }) = serde_json::from_slice(body) else {
            return;
        };

        let open = self.0.remove(&about).unwrap_or(0);
        let open = match urgency.as_str() {
            "alarm" => open.saturating_add(1),
            "over" => open.saturating_sub(1),
            _ => open,
        };
        if open > 0 && self.0.len() < ALARMS_MAX {
            self.0.insert(about, open);
        }
    }
}

/// The running receiver. It stops on drop.
#[derive(Debug)]
pub(super) struct Webhook {
    address: SocketAddr,
    alarms: Arc<Mutex<OpenAlarms>>,
    task: JoinHandle<()>,
}

impl Webhook {
    pub(super) async fn start(ip: IpAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let address = listener.local_addr()?;
        let alarms = Arc::default();
        Ok(Self {
            address,
            task: tokio::spawn(serve(listener, Arc::clone(&alarms))),
            alarms,
        })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/notifications", self.address)
    }

    /// Returns the names of the alarms that were received and have not ended.
    pub(super) fn open_alarms(&self) -> BTreeSet<String> {
        self.alarms.lock().0.keys().cloned().collect()
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(listener: TcpListener, alarms: Arc<Mutex<OpenAlarms>>) {
    http_server::serve(listener, LIMITS, move |request| {
        receive(request, Arc::clone(&alarms))
    })
    .await;
}

async fn receive(
    request: Request<Incoming>,
    alarms: Arc<Mutex<OpenAlarms>>,
) -> Response<Empty<Bytes>> {
    if let Ok(body) = Limited::new(request.into_body(), BODY_MAX).collect().await {
        alarms.lock().receive(&body.to_bytes());
    }
    Response::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_stays_open_until_each_case_is_over() {
        let mut alarms = OpenAlarms::default();
        let mut receive = |urgency: &str| {
            alarms.receive(format!(r#"{{"urgency":"{urgency}","about":"drift"}}"#).as_bytes());
            alarms.0.contains_key("drift")
        };
        let open = ["note", "over", "alarm", "alarm", "over", "note", "over"].map(&mut receive);
        assert_eq!(open, [false, false, true, true, true, true, false]);
    }
}
