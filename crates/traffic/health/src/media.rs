//! Probes whether media sent to a floating IP reaches its instance. A datagram goes to the last
//! port of each instance, which responds with its name.
//!
//! The request is `twinsite-media 1 NONCE`, padded with spaces to 128 bytes. The response is
//! `twinsite-media 1 NONCE NAME`. It is never longer than the request, so that it cannot amplify a
//! flood. `twinsite-stale 1 NONCE` works alike, and its response ends in a number of milliseconds.
//! The response to `twinsite-cookies 1 KEY` ends in a digest of the cookie secret under that key.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_model::dial::DialMap;
use twinsite_model::{FloatingIpName, UpstreamName};

/// Probe interval.
const EVERY: Duration = Duration::from_secs(5);
/// Delay after a change, so that the resulting rules are in place.
const SOON: Duration = Duration::from_millis(300);
/// Timeout of one attempt. There are `TRIES` attempts, because datagrams can be lost.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);
const TRIES: usize = 3;
/// Maximum number of concurrent probes.
const AT_ONCE: usize = 32;
/// Length of a request in bytes.
const QUESTION_BYTES: usize = 128;
const GREETING: &str = "twinsite-media 1";

/// An instance to probe through a floating IP.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MediaTarget {
    pub ip: FloatingIpName,
    /// The instance that should answer.
    pub upstream: UpstreamName,
    /// The address and port to probe.
    pub address: SocketAddr,
}

/// The result of a media probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MediaAnswer {
    /// The instance answered.
    Reached,
    /// The host responded that the port is closed. The network path appears to work.
    Unattended,
    /// Another instance answered.
    Misled {
        /// The name in the response.
        by: String,
    },
    /// No response arrived.
    Silent,
}

/// All probe results.
pub type MediaAnswers = Arc<BTreeMap<(FloatingIpName, UpstreamName), MediaAnswer>>;

/// Probes until dropped.
pub struct MediaProbes {
    targets: Arc<Mutex<Vec<MediaTarget>>>,
    answers: watch::Sender<MediaAnswers>,
    soon: Arc<Notify>,
    _stop: DropGuard,
}

impl MediaProbes {
    /// Starts the task, with no targets yet.
    pub fn start(dial: DialMap) -> Self {
        let targets: Arc<Mutex<Vec<MediaTarget>>> = Arc::default();
        let answers = watch::Sender::default();
        let soon = Arc::new(Notify::new());
        let stop = CancellationToken::new();
        let work = probe_loop(
            dial,
            Arc::clone(&targets),
            answers.clone(),
            Arc::clone(&soon),
        );

        let stopped = stop.clone();
        tokio::spawn(async move { stopped.run_until_cancelled(work).await });
        Self {
            targets,
            answers,
            soon,
            _stop: stop.drop_guard(),
        }
    }

    /// Replaces the targets.
    pub fn configure(&self, targets: Vec<MediaTarget>) {
        let mut known = self.targets.lock();
        if *known != targets {
            *known = targets;
            self.soon.notify_one();
        }
    }

    /// Probes again soon, because an address has moved.
    pub fn probe_soon(&self) {
        self.soon.notify_one();
    }

    /// Subscribes to the latest result for each target.
    pub fn answers(&self) -> watch::Receiver<MediaAnswers> {
        self.answers.subscribe()
    }
}

async fn probe_loop(
    dial: DialMap,
    targets: Arc<Mutex<Vec<MediaTarget>>>,
    answers: watch::Sender<MediaAnswers>,
    soon: Arc<Notify>,
) {
    loop {
        let current_targets = targets.lock().clone();
        let mut found = BTreeMap::new();
        for some in current_targets.chunks(AT_ONCE) {
            let mut questions = Vec::new();
            for target in some.iter().cloned() {
                let to = dial.resolve(target.address);
                questions.push(async move {
                    let answer = ask(&target.upstream, to).await;
                    ((target.ip, target.upstream), answer)
                });
            }
            found.extend(futures_util::future::join_all(questions).await);
        }

        answers.send_if_modified(|known| {
            let changed = **known != found;
            if changed {
                *known = Arc::new(found);
            }
            changed
        });
        tokio::select! {
            () = sleep(EVERY) => {}
            () = soon.notified() => sleep(SOON).await,
        }
    }
}

/// Probes whether an instance is reachable at a port.
pub async fn ask(upstream: &UpstreamName, to: SocketAddr) -> MediaAnswer {
    let mut answer = MediaAnswer::Silent;
    for _ in 0..TRIES {
        // Each attempt uses a new source port, because a router's state for the previous port may
        // point to a failed host.
        answer = ask_once(upstream, to).await;
        if answer == MediaAnswer::Reached {
            break;
        }
    }
    answer
}

/// Probes an instance at its site's own address, where no stale route can mislead a probe.
pub async fn ask_at_site(upstream: &UpstreamName, to: SocketAddr) -> MediaAnswer {
    // A program that answers no probes may use the port for a call, and its neighbour is then free.
    let neighbour = SocketAddr::new(to.ip(), to.port().saturating_sub(1));
    for port in [to, to, neighbour] {
        let answer = ask_once(upstream, port).await;
        if answer != MediaAnswer::Silent {
            return answer;
        }
    }
    MediaAnswer::Silent
}

async fn ask_once(upstream: &UpstreamName, to: SocketAddr) -> MediaAnswer {
    let result = timeout(ATTEMPT_TIMEOUT, exchange(GREETING, fastrand::u64(..), to)).await;
    match result {
        Ok(Ok(by)) if by == upstream.as_str() => MediaAnswer::Reached,
        Ok(Ok(by)) => MediaAnswer::Misled { by },
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            MediaAnswer::Unattended
        }
        Ok(Err(_)) | Err(_) => MediaAnswer::Silent,
    }
}

/// Asks an instance for the digest of its cookie secret under a key. `None` if it does not respond.
pub async fn cookie_digest(to: SocketAddr, key: u64) -> Option<u64> {
    let answer = timeout(ATTEMPT_TIMEOUT, exchange("twinsite-cookies 1", key, to)).await;
    answer.ok()?.ok()?.parse().ok()
}

/// Asks an instance how long ago it last handed out an address that no longer works. `None` if it
/// does not respond.
pub async fn stale_announcement_age(to: SocketAddr) -> Option<Duration> {
    let answer = timeout(
        ATTEMPT_TIMEOUT,
        exchange("twinsite-stale 1", fastrand::u64(..), to),
    )
    .await
    .ok()?
    .ok()?;
    answer.parse().ok().map(Duration::from_millis)
}

async fn exchange(greeting: &str, nonce: u64, to: SocketAddr) -> io::Result<String> {
    let here: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(here).await?;
    socket.connect(to).await?;

    let request = format!("{greeting} {nonce:016x}");
    let question = format!("{request:<QUESTION_BYTES$}");
    socket.send(question.as_bytes()).await?;
    let mut buffer = [0; QUESTION_BYTES];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(value) = read(&buffer[..length], &request) {
            return Ok(value);
        }
    }
}

/// Returns the name or number in a response; `None` if the datagram is not a response to this
/// request.
fn read(answer: &[u8], request: &str) -> Option<String> {
    let value = str::from_utf8(answer)
        .ok()?
        .strip_prefix(request)?
        .strip_prefix(' ')?
        .trim();
    (UpstreamName::new(value).is_ok() || value.parse::<u64>().is_ok()).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers as an instance does.
    async fn instance(name: &'static str) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                let question = str::from_utf8(&buffer[..length]).unwrap();
                assert_eq!(question.len(), QUESTION_BYTES);
                let answer = format!("{} {name}", question.trim_end());
                assert!(answer.len() <= question.len());
                socket.send_to(answer.as_bytes(), from).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn distinguishes_right_wrong_silent_and_closed_targets() {
        let one = UpstreamName::new("one").unwrap();
        assert_eq!(ask(&one, instance("one").await).await, MediaAnswer::Reached);
        assert_eq!(
            ask(&one, instance("two").await).await,
            MediaAnswer::Misled {
                by: "two".to_owned()
            }
        );

        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap();
        assert_eq!(ask(&one, address).await, MediaAnswer::Silent);

        // The socket keeps its port, and the kernel rejects datagrams from any other sender.
        silent.connect(address).await.unwrap();
        assert_eq!(ask(&one, address).await, MediaAnswer::Unattended);
    }

    #[test]
    fn only_a_response_with_the_nonce_counts() {
        assert_eq!(
            read(b"twinsite-media 1 abc one", "twinsite-media 1 abc").as_deref(),
            Some("one")
        );

        for other in [
            &b"twinsite-media 1 abd one"[..],
            b"twinsite-media 1 abc",
            b"\xff",
            b"",
            b"twinsite-media 1 abc A b",
        ] {
            assert_eq!(read(other, "twinsite-media 1 abc"), None);
        }
    }
}
