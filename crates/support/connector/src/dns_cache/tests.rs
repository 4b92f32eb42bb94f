//! The test controls the resolver and the clock. `now_or_never` shows that a call does not wait at
//! all.

use super::*;
use futures_util::FutureExt;
use std::sync::mpsc::{Receiver, Sender, channel};

const NAME: &str = "meet.example:80";
const SILENT: &str = "failed to lookup address information: Temporary failure in name resolution";
const MISSING: &str = "failed to lookup address information: Name or service not known";
const SOON: Duration = Duration::from_secs(30);

type Reply = Sender<io::Result<Vec<SocketAddr>>>;

/// A cache whose resolver blocks until the test replies.
struct Fixture {
    cache: Arc<DnsCache>,
    now: Arc<Mutex<Instant>>,
    queries: Receiver<(String, Reply)>,
}

fn error(text: &str) -> io::Error {
    let kind = if text == SILENT {
        io::ErrorKind::TimedOut
    } else {
        io::ErrorKind::Other
    };
    io::Error::new(kind, text)
}

fn at(host: u8) -> Vec<SocketAddr> {
    vec![SocketAddr::from(([127, 0, 0, host], 80))]
}

impl Fixture {
    fn new() -> Self {
        let (sender, queries) = channel();
        let resolver = move |host: &str| {
            let (reply, replied) = channel();
            drop(sender.send((host.to_owned(), reply)));
            replied.recv().unwrap_or_else(|_| Err(error(SILENT)))
        };

        let now = Arc::new(Mutex::new(Instant::now()));
        let clock = Arc::clone(&now);
        let cache = DnsCache::new(Box::new(resolver), Box::new(move || *clock.lock()));
        Self {
            cache,
            now,
            queries,
        }
    }

    /// Returns a fixture in which [`NAME`] has the address `at(1)`.
    async fn with_known_name() -> Self {
        let fixture = Self::new();
        fixture.cache.refresh(NAME);
        fixture.reply(Ok(at(1))).await;
        fixture
    }

    fn advance(&self, time: Duration) {
        *self.now.lock() += time;
    }

    /// Completes the next lookup, and waits until its result is stored.
    async fn reply(&self, result: Result<Vec<SocketAddr>, &str>) {
        let (host, reply) = self.queries.recv_timeout(SOON).unwrap();
        let pending = self.cache.state().hosts[&host]
            .lookup
            .as_ref()
            .unwrap()
            .1
            .subscribe();
        reply.send(result.map_err(error)).unwrap();
        drop(result_of(pending).await);
    }

    fn at_once(&self, name: &str) -> Option<Result<Vec<SocketAddr>, String>> {
        self.cache
            .resolve(name, Retention::Limited, SOON)
            .now_or_never()
    }

    fn pending_lookups(&self) -> usize {
        self.cache
            .state()
            .hosts
            .values()
            .filter(|entry| entry.lookup.is_some())
            .count()
    }
}

#[tokio::test]
async fn a_silent_resolver_never_delays_or_expires_a_known_name() {
    let fixture = Fixture::with_known_name().await;
    assert_eq!(
        (fixture.at_once(NAME), fixture.pending_lookups()),
        (Some(Ok(at(1))), 0)
    );

    for _ in 0..3 {
        fixture.advance(FRESH);
        for _ in 0..10 {
            assert_eq!(fixture.at_once(NAME), Some(Ok(at(1))));
            fixture.cache.refresh(NAME);
            fixture.advance(KEPT / 10);
        }
        fixture.reply(Err(SILENT)).await;
        assert_eq!(fixture.pending_lookups(), 0);
        assert!(
            fixture.queries.try_recv().is_err(),
            "the name had concurrent lookups"
        );
    }
    assert_eq!(fixture.at_once(NAME), Some(Ok(at(1))));
}

#[tokio::test]
async fn a_result_after_the_callers_timeout_serves_the_next_caller() {
    let fixture = Fixture::new();
    let error = fixture
        .cache
        .resolve(NAME, Retention::Limited, Duration::from_millis(1))
        .await
        .unwrap_err();
    assert_eq!(error, "no response from DNS within 1ms");

    fixture.advance(Duration::from_secs(20));
    fixture.reply(Ok(at(1))).await;
    assert_eq!(fixture.at_once(NAME), Some(Ok(at(1))));
    assert_eq!(
        fixture.at_once("meet.example:443"),
        Some(Ok(with_port(&at(1), 443)))
    );
}

#[tokio::test]
async fn callers_of_a_new_name_share_one_lookup() {
    let fixture = Fixture::new();
    let resolve = || fixture.cache.resolve(NAME, Retention::Limited, SOON);
    let (first, second, ()) = tokio::join!(biased; resolve(), resolve(), fixture.reply(Ok(at(1))));
    assert_eq!((first, second), (Ok(at(1)), Ok(at(1))));
}

#[tokio::test]
async fn a_refresh_finds_a_host_that_has_moved() {
    let fixture = Fixture::with_known_name().await;
    fixture.cache.refresh(NAME);
    assert_eq!(
        fixture.pending_lookups(),
        0,
        "each failed connection causes a lookup"
    );
    fixture.advance(RETRY_AFTER);
    fixture.cache.refresh(NAME);
    fixture.reply(Ok(at(2))).await;
    assert_eq!(fixture.at_once(NAME), Some(Ok(at(2))));
}

#[tokio::test]
async fn an_idle_name_waits_briefly_for_newer_addresses() {
    let fixture = Fixture::with_known_name().await;
    fixture.advance(IDLE_AFTER);
    let resolve = fixture.cache.resolve(NAME, Retention::Limited, SOON);
    assert_eq!(
        tokio::join!(biased; resolve, fixture.reply(Ok(at(2)))).0,
        Ok(at(2))
    );

    fixture.advance(IDLE_AFTER);
    assert_eq!(
        fixture
            .cache
            .resolve(NAME, Retention::Limited, Duration::from_millis(4))
            .await,
        Ok(at(2))
    );
    fixture.advance(IDLE_WAIT_MAX);
    assert_eq!(
        fixture.at_once(NAME),
        Some(Ok(at(2))),
        "a later caller waits again"
    );
}

#[tokio::test]
async fn a_deleted_name_expires_except_for_external_services() {
    let fixture = Fixture::with_known_name().await;
    for (time, expected) in [
        (FRESH, Ok(at(1))),
        (KEPT / 2, Ok(at(1))),
        (KEPT / 2, Err(MISSING.to_owned())),
    ] {
        fixture.advance(time);
        fixture.cache.refresh(NAME);
        fixture.reply(Err(MISSING)).await;
        assert_eq!(fixture.at_once(NAME), Some(expected));
    }

    assert_eq!(
        fixture
            .cache
            .resolve(NAME, Retention::Unlimited, SOON)
            .now_or_never(),
        Some(Ok(at(1)))
    );
}

#[tokio::test]
async fn a_name_that_is_missing_only_after_a_timeout_never_expires() {
    let fixture = Fixture::with_known_name().await;
    for _ in 0..2 {
        fixture.advance(KEPT);
        fixture.cache.refresh(NAME);
        fixture.advance(Duration::from_secs(5));
        fixture.reply(Err(MISSING)).await;
        assert_eq!(fixture.at_once(NAME), Some(Ok(at(1))));
    }
}

#[tokio::test]
async fn a_lookup_returns_all_addresses_and_never_old_ones() {
    let fixture = Fixture::with_known_name().await;
    let many: Vec<_> = (1..=20).flat_map(at).collect();
    for reply in [Ok(many), Err(SILENT)] {
        let (found, ()) =
            tokio::join!(biased; fixture.cache.look_up(NAME), fixture.reply(reply.clone()));
        assert_eq!(found, reply.map_err(str::to_owned));
    }
    assert_eq!(fixture.at_once(NAME).unwrap().unwrap().len(), ADDRESSES_MAX);
}

#[tokio::test]
async fn stuck_refreshes_are_bounded_and_delay_no_new_name() {
    let fixture = Fixture::new();
    let names: Vec<_> = (0..3 * THREADS_MAX)
        .map(|number| format!("meet-{number}.example:80"))
        .collect();
    for name in &names {
        fixture.cache.refresh(name);
        fixture.reply(Ok(at(1))).await;
    }
    fixture.advance(FRESH);
    for name in names.iter().chain(&names) {
        assert_eq!(fixture.at_once(name), Some(Ok(at(1))));
    }

    let _stuck: Vec<_> = (0..THREADS_MAX)
        .map(|_| fixture.queries.recv_timeout(SOON).unwrap())
        .collect();
    assert_eq!(
        fixture.cache.state().queues[1].waiting.len(),
        names.len() - THREADS_MAX
    );

    fixture.cache.refresh(NAME);
    fixture.reply(Ok(at(2))).await;
    assert_eq!(fixture.at_once(NAME), Some(Ok(at(2))));
}

#[tokio::test]
async fn unused_hosts_are_dropped_from_a_large_cache() {
    let fixture = Fixture::new();
    for number in 0..5 * HOSTS_KEPT {
        let entry = HostEntry {
            ended: Some((fixture.cache.clock)()),
            ..HostEntry::default()
        };
        let mut state = fixture.cache.state();
        state.hosts.insert(format!("old-{number}"), entry);
        if state.hosts.len() >= HOSTS_KEPT.max(state.hosts.capacity()) {
            break;
        }
    }

    fixture.advance(KEPT);
    fixture.cache.refresh(NAME);
    assert_eq!(fixture.cache.state().hosts.len(), 1);
}

#[tokio::test]
async fn an_address_needs_no_resolver() {
    let fixture = Fixture::new();
    assert_eq!(
        fixture.at_once("[::1]:80"),
        Some(Ok(vec!["[::1]:80".parse().unwrap()]))
    );
    fixture.cache.refresh("[::1]:80");
    assert!(fixture.cache.state().hosts.is_empty());
}

#[tokio::test]
async fn the_system_resolves_localhost() {
    let addresses = resolve("localhost:80", SOON).await.unwrap();
    assert!(
        addresses
            .iter()
            .all(|address| address.ip().is_loopback() && address.port() == 80)
    );
}

#[test]
fn address_families_are_interleaved() {
    let address = |text: &str| text.parse::<SocketAddr>().unwrap();
    let six = address("[::6]:1");
    let seven = address("[::7]:1");
    let four = address("0.0.0.4:1");
    let five = address("0.0.0.5:1");
    assert_eq!(
        interleave_families(vec![six, seven, four, five]),
        [six, four, seven, five]
    );
    assert_eq!(interleave_families(vec![four, six]), [four, six]);
    assert_eq!(interleave_families(vec![four, five]), [four, five]);
    assert_eq!(interleave_families(Vec::new()), []);
}
