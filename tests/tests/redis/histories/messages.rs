//! Publishers and subscribers at both endpoints. While its connection lasts, a subscriber must get
//! each message exactly once, and in order.

use super::call::{now, time_of_day};
use crate::redis::fixture::{Endpoint, RedisLab, SOON};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;
use twinsite_tests::{RedisClient, wait_until};

/// Number of consecutive messages that have the same text.
const EQUAL_MESSAGES: usize = 3;
const PAUSE: Duration = Duration::from_millis(10);
/// The text that ends a subscriber.
const LAST: &str = "last";

/// One `PUBLISH`. The text of each is its position, divided by [`EQUAL_MESSAGES`].
struct Publication {
    began: Duration,
    is_acknowledged: bool,
}

/// What a subscriber of one channel got on one connection.
pub(super) struct Session {
    client: String,
    confirmed: Duration,
    texts: Vec<usize>,
    /// `None` if the session lasted until the last message.
    pub closed: Option<Duration>,
}

/// A channel with one publisher, and a subscriber at each endpoint.
pub(super) struct Channel {
    stop: Arc<AtomicBool>,
    publisher: JoinHandle<(RedisClient, Vec<Publication>)>,
    subscribers: Vec<JoinHandle<Vec<Session>>>,
    name: String,
}

impl Channel {
    /// Starts one channel for the publisher at each endpoint.
    pub(super) fn start_all(lab: &RedisLab) -> Vec<Self> {
        let start = |(node, endpoint): (_, &Endpoint)| {
            let name = format!("from:{node}");
            let subscribers = lab.endpoints.iter().map(|(node, endpoint)| {
                let (client, endpoint, name) = (node.to_string(), endpoint.clone(), name.clone());
                spawn(move || subscribe(&client, &endpoint, &name))
            });
            let subscribers = subscribers.collect();

            let stop = Arc::<AtomicBool>::default();
            let (client, channel, stopped) = (endpoint.connect(), name.clone(), Arc::clone(&stop));
            Self {
                stop,
                publisher: spawn(move || publish(client, &channel, &stopped)),
                subscribers,
                name,
            }
        };
        lab.endpoints.iter().map(start).collect()
    }

    /// Stops the clients. Returns the sessions, and the violations in them.
    pub(super) fn finish(self) -> (Vec<Session>, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let (mut client, publications) = self.publisher.join().unwrap();
        wait_until("the last message", SOON, || {
            client.ask(&["PUBLISH", &self.name, LAST]).unwrap();
            self.subscribers.iter().all(JoinHandle::is_finished)
        });

        let subscribers = self.subscribers.into_iter();
        let sessions: Vec<_> = subscribers.flat_map(|it| it.join().unwrap()).collect();
        let violations = sessions.iter().filter_map(|session| {
            let why = session.check(&publications).err()?;
            Some(format!("{} in {}: {why}", session.client, self.name))
        });
        let violations = violations.collect();

        let received: usize = sessions.iter().map(|it| it.texts.len()).sum();
        let published = publications.len();
        println!("{}: {published} published, {received} received", self.name);
        assert!(received > published, "too few messages were checked");
        (sessions, violations)
    }
}

fn publish(
    mut client: RedisClient,
    channel: &str,
    stop: &AtomicBool,
) -> (RedisClient, Vec<Publication>) {
    let mut publications = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let began = now();
        let text = (publications.len() / EQUAL_MESSAGES).to_string();
        let reply = client.ask(&["PUBLISH", channel, &text]).unwrap();
        publications.push(Publication {
            began,
            is_acknowledged: reply.starts_with(':'),
        });
        sleep(PAUSE);
    }
    (client, publications)
}

/// Subscribes again after each close, until the last message.
fn subscribe(name: &str, endpoint: &Endpoint, channel: &str) -> Vec<Session> {
    let mut sessions = Vec::new();
    loop {
        let mut client = endpoint.connect();
        if confirm_subscription(&mut client, channel).is_err() {
            continue;
        }

        let confirmed = now();
        let mut texts = Vec::new();
        let closed = loop {
            match next_message(&mut client) {
                Ok(text) if text == LAST => break None,
                Ok(text) => texts.push(text.parse().unwrap()),
                Err(_) => break Some(now()),
            }
        };

        sessions.push(Session {
            client: name.to_owned(),
            confirmed,
            texts,
            closed,
        });
        if closed.is_none() {
            return sessions;
        }
    }
}

pub(super) fn confirm_subscription(client: &mut RedisClient, channel: &str) -> std::io::Result<()> {
    assert_eq!(client.ask(&["SUBSCRIBE", channel])?, "*3");
    (0..3).try_for_each(|_| client.receive().map(drop))
}

/// Returns the text of the next message. It follows the array's length, its kind and its channel.
pub(super) fn next_message(client: &mut RedisClient) -> std::io::Result<String> {
    (0..3).try_for_each(|_| client.receive().map(drop))?;
    client.receive()
}

impl Session {
    fn check(&self, publications: &[Publication]) -> Result<(), String> {
        if !self.texts.is_sorted() {
            return Err("the messages are out of order".to_owned());
        }

        for (text, equal) in publications.chunks(EQUAL_MESSAGES).enumerate() {
            let earlier = self.texts.partition_point(|it| *it < text);
            let up_to_this = self.texts.partition_point(|it| *it <= text);
            let received = up_to_this - earlier;

            // A close excuses whatever no later message has overtaken.
            let is_excused = self.closed.is_some() && up_to_this == self.texts.len();
            let is_due = |it: &&Publication| it.is_acknowledged && it.began > self.confirmed;
            let due = equal.iter().filter(is_due).count();
            let allowed = if is_excused { 0 } else { due }..=equal.len();

            if !allowed.contains(&received) {
                let time = time_of_day(equal[0].began);
                return Err(format!(
                    "the text {text} of {time} arrived {received} times instead of {allowed:?}"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn was_closed_in(&self, period: &Range<Duration>) -> bool {
        self.closed.is_some_and(|time| period.contains(&time))
    }
}

mod sample {
    use super::*;

    #[test]
    fn only_a_close_excuses_missing_messages() {
        let is_accepted = |texts: &[usize], is_closed: bool| {
            let publications = (0..9).map(|position| Publication {
                began: Duration::from_secs(position),
                is_acknowledged: position != 4,
            });
            let session = Session {
                client: String::new(),
                confirmed: Duration::from_millis(1_500),
                texts: texts.to_vec(),
                closed: is_closed.then_some(Duration::MAX),
            };
            session.check(&publications.collect::<Vec<_>>()).is_ok()
        };

        assert!(is_accepted(&[0, 1, 1, 2, 2, 2], false));
        assert!(is_accepted(&[0, 0, 1, 1, 1, 2], true));
        assert!(!is_accepted(&[0, 1, 1, 2, 2], false));
        assert!(!is_accepted(&[0, 1, 2], true));
        assert!(!is_accepted(&[0, 1, 1, 1, 1], true));
        assert!(!is_accepted(&[1, 0, 1], true));
    }
}
