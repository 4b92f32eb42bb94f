//! Polls the address that each meeting instance announces. The value is read back from the
//! instance, not remembered from the last write.

use crate::cookies::CookieJar;
use crate::exchange::{ProbeError, ProbeResponse, get};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_connector::{ConnectTarget, Connector};
use twinsite_model::UpstreamName;
use twinsite_model::dial::DialMap;

/// After any node delivers an announcement, `HURRIED` polls run this many times faster.
const HURRY_FACTOR: u32 = 5;
const HURRIED: u32 = 10;
/// The page at which an instance reports its announced address.
const ANNOUNCED_PATH: &str = "/announced";
/// Maximum length of an address or host name.
const ANNOUNCED_BYTES_MAX: usize = 253;
/// Longest pause between requests to an instance without the page. Each request may cost it a write
/// to its session store.
const BACKOFF_MAX: Duration = Duration::from_mins(5);

/// An instance's response at `/announced`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnnouncedPage {
    /// The instance responds, and has no such page.
    Absent,
    /// The value of `announcedIp`, valid or not, with control characters escaped. Empty for `null`.
    Text(String),
}

/// Polls the instances until dropped.
pub struct AnnouncementPoller {
    targets: Arc<Mutex<BTreeMap<UpstreamName, ConnectTarget>>>,
    announced: watch::Sender<BTreeMap<UpstreamName, AnnouncedPage>>,
    soon: Arc<Notify>,
    _stop: DropGuard,
}

impl AnnouncementPoller {
    /// Starts the task, with no targets yet.
    pub fn start(dial: DialMap, every: Duration) -> Self {
        let targets: Arc<Mutex<BTreeMap<UpstreamName, ConnectTarget>>> = Arc::default();
        let announced = watch::Sender::default();
        let soon = Arc::new(Notify::new());
        let stop = CancellationToken::new();
        let work = poll_loop(
            dial,
            every,
            Arc::clone(&targets),
            announced.clone(),
            Arc::clone(&soon),
        );

        let stopped = stop.clone();
        tokio::spawn(async move { stopped.run_until_cancelled(work).await });
        Self {
            targets,
            announced,
            soon,
            _stop: stop.drop_guard(),
        }
    }

    /// Replaces the instances to poll.
    pub fn configure(&self, targets: Vec<(UpstreamName, ConnectTarget)>) {
        *self.targets.lock() = targets.into_iter().collect();
        self.soon.notify_one();
    }

    /// The page of each instance that responds.
    pub fn announced(&self) -> watch::Receiver<BTreeMap<UpstreamName, AnnouncedPage>> {
        self.announced.subscribe()
    }

    /// Polls immediately, because an announcement was delivered.
    pub fn read_soon(&self) {
        self.soon.notify_one();
    }
}

async fn poll_loop(
    dial: DialMap,
    every: Duration,
    targets: Arc<Mutex<BTreeMap<UpstreamName, ConnectTarget>>>,
    announced: watch::Sender<BTreeMap<UpstreamName, AnnouncedPage>>,
    soon: Arc<Notify>,
) {
    let connector = Connector::for_probes(dial);
    let mut hurried = 0_u32;

    let mut readers: BTreeMap<(UpstreamName, ConnectTarget), PageReader> = BTreeMap::new();
    loop {
        let pause = if hurried > 0 {
            every / HURRY_FACTOR
        } else {
            every
        };
        hurried = hurried.saturating_sub(1);
        tokio::select! {
            () = sleep(pause) => {}
            () = soon.notified() => hurried = HURRIED,
        }

        let current_targets = targets.lock().clone();
        let reads = current_targets.into_iter().map(|instance| {
            let connector = &connector;
            let mut reader = readers.remove(&instance).unwrap_or_default();
            async move {
                reader.read(connector, &instance.1, every).await;
                (instance, reader)
            }
        });
        readers = futures_util::future::join_all(reads)
            .await
            .into_iter()
            .collect();

        let answers: BTreeMap<_, _> = readers
            .iter()
            .filter_map(|((name, _), reader)| Some((name.clone(), reader.page.clone()?)))
            .collect();
        announced.send_if_modified(|known| {
            let changed = *known != answers;
            *known = answers;
            changed
        });
    }
}

/// Reads the page of one instance.
#[derive(Default)]
struct PageReader {
    page: Option<AnnouncedPage>,
    /// Whether the last response was the page.
    has_page: bool,
    cookies: CookieJar,
    backoff: Duration,
    next: Option<Instant>,
}

impl PageReader {
    async fn read(&mut self, connector: &Connector, target: &ConnectTarget, interval: Duration) {
        if self.next.is_some_and(|next| Instant::now() < next) {
            return;
        }

        let answer = get(
            connector,
            target,
            ANNOUNCED_PATH,
            &self.cookies.headers(),
            interval,
        )
        .await;
        self.record(&answer, interval);
        self.next = Some(Instant::now() + self.backoff);
    }

    fn record(&mut self, answer: &Result<ProbeResponse, ProbeError>, interval: Duration) {
        if let Ok(answer) = answer {
            self.cookies.store(&answer.headers);
        }
        self.page = answer
            .as_ref()
            .ok()
            .filter(|answer| !answer.status.is_server_error())
            .map(page);
        if let Some(page) = &self.page {
            self.has_page = *page != AnnouncedPage::Absent;
        }

        let is_wasted = !self.has_page && matches!(answer, Ok(_) | Err(ProbeError::Late(_)));
        self.backoff = if is_wasted {
            (2 * self.backoff).max(interval).min(BACKOFF_MAX)
        } else {
            Duration::ZERO
        };
    }
}

fn page(answer: &ProbeResponse) -> AnnouncedPage {
    let json: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let text = match json.get("announcedIp") {
        None => return AnnouncedPage::Absent,
        Some(serde_json::Value::Null) => String::new(),
        Some(serde_json::Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    AnnouncedPage::Text(text.escape_debug().take(ANNOUNCED_BYTES_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_instance_without_the_page_is_asked_less_often() {
        let second = Duration::from_secs(1);
        let body = |body: &'static str| {
            Ok(ProbeResponse {
                status: http::StatusCode::OK,
                headers: http::HeaderMap::new(),
                body: body.into(),
            })
        };
        let mut reader = PageReader::default();
        (0..10).for_each(|_| reader.record(&body("<html>"), second));
        assert_eq!(
            (&reader.page, reader.backoff),
            (&Some(AnnouncedPage::Absent), BACKOFF_MAX)
        );

        reader.record(&body(r#"{"announcedIp":"a\nb"}"#), second);
        assert_eq!(reader.page, Some(AnnouncedPage::Text("a\\nb".to_owned())));
        reader.record(&Err(ProbeError::Late(second)), second);
        assert_eq!((reader.page, reader.backoff), (None, Duration::ZERO));
    }
}
