//! The barrier's connections: one publishes the markers at the primary, and one for each replica
//! receives them.

use super::Barrier;
use crate::frame::{CommandArguments, command};
use crate::link::{Link, ServerReply, marker_channel, parse};
use crate::options::RedisEndpointOptions;
use crate::refusals::is_temporary_refusal;
use crate::request::ServerTag;
use crate::route::Route;
use crate::server_connection::{PAUSE_MAX, PAUSE_MIN};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use twinsite_rooms::{DEAD_PEER_TIMEOUT, RedisServer, StoreDownReason};

/// Time after which a waiting write gets a further marker. A replica that reconnects can miss one.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Silence after which the publisher reconnects. After a cut, TCP would pause for much longer.
const SILENCE_MAX: Duration = Duration::from_secs(2);

impl Barrier {
    /// Keeps the connections that the route needs, and ends long waits. Never returns.
    pub(crate) async fn run(self: &Rc<Self>, options: &Cell<RedisEndpointOptions>) {
        let mut routes = self.routes.borrow().clone();
        let channel: Rc<str> = marker_channel().into();
        let mut publisher = None;
        let mut receivers = BTreeMap::new();

        loop {
            let route = routes.borrow_and_update().clone();
            self.follow_route();
            let replicas = self.with_terms(|terms| terms.replicas.clone());

            // The connections outlast a revocation, because the last replies still need their markers.
            if let Route::To { server, .. } = route {
                let token = self.token();
                publisher.take_if(|(known, _)| *known != token || replicas.is_none());
                if replicas.is_some() && publisher.is_none() {
                    let task = Rc::clone(self).publish(server, Rc::clone(&channel));
                    publisher = Some((token, AbortOnDropHandle::new(spawn_local(task))));
                }

                let replicas = replicas.unwrap_or_default();
                receivers.retain(|address, _| replicas.contains_key(address));
                for (address, server) in replicas {
                    receivers.entry(address).or_insert_with(|| {
                        let task = Rc::clone(self).receive(address, server, Rc::clone(&channel));
                        AbortOnDropHandle::new(spawn_local(task))
                    });
                }
            }

            self.fail_overdue(options.get().timeout);
            let stall = self.find_stall().unwrap_or_default();
            self.stall
                .send_if_modified(|known| std::mem::replace(known, stall.clone()) != stall);

            if !matches!(timeout(REPEAT_INTERVAL, routes.changed()).await, Ok(Ok(()))) {
                self.needs_marker.notify_one();
            }
            if routes.has_changed().is_err() {
                return; // the route's sender is gone, so the process is exiting
            }
        }
    }

    async fn publish(self: Rc<Self>, primary: Arc<RedisServer>, channel: Rc<str>) {
        let mut pause = Backoff::default();
        loop {
            let Err(why) = self.publish_at(&primary, &channel).await;
            tracing::debug!(%primary, %why, "no markers are published");
            pause.wait().await;
        }
    }

    async fn publish_at(
        &self,
        primary: &RedisServer,
        channel: &str,
    ) -> Result<Infallible, StoreDownReason> {
        let mut link = Link::open(primary, DEAD_PEER_TIMEOUT).await?;
        let mut unanswered: VecDeque<(u64, Instant)> = VecDeque::new();
        let mut checked_up_to = 0;
        self.needs_marker.notify_one();

        loop {
            let reply = tokio::select! {
                reply = link.reply() => reply?,
                () = self.needs_marker.notified() => {
                    if unanswered.front().is_some_and(|(_, at)| at.elapsed() > SILENCE_MAX) {
                        return Err(StoreDownReason::ResponseTimeout);
                    }
                    if let Some(marker) = self.begin_marker(link.process, checked_up_to) {
                        let number = marker.to_string();
                        let words = [b"PUBLISH", channel.as_bytes(), number.as_bytes()];
                        link.send(&command(words.into_iter()));
                        unanswered.push_back((marker, Instant::now()));
                        checked_up_to = marker;
                    }
                    continue;
                }
            };

            // Another error, as from an ACL, ends in a stall. The primary then goes on alone.
            let (marker, sent_at) = unanswered.pop_front().ok_or(StoreDownReason::Protocol)?;
            if !is_temporary_refusal(&reply) {
                self.published
                    .borrow_mut()
                    .push_back((marker, Instant::now()));
                self.primary_worked_at.set(Some(sent_at));
            }
        }
    }

    /// Returns the number of a new marker for this process, if a write waits for one. The writes with
    /// markers up to `checked_up_to` are known to be at that process.
    fn begin_marker(&self, process: ServerTag, checked_up_to: u64) -> Option<u64> {
        // Under a long lease, a restarted primary keeps its token. It may have lost these writes.
        let is_foreign = |write: &super::HeldWrite| write.process.is_some_and(|it| it != process);
        let has_foreign = {
            let held = self.held.borrow();
            let mut unchecked = held.iter().rev().take_while(|it| it.marker > checked_up_to);
            unchecked.any(is_foreign)
        };
        if has_foreign {
            for write in self.take(is_foreign) {
                self.fail_as_unknown(write.request);
            }
        }

        let is_needed = !self.held.borrow().is_empty() && !self.replicas.borrow().is_empty();
        is_needed.then(|| self.next_marker.replace(self.next_marker.get() + 1))
    }

    async fn receive(self: Rc<Self>, at: SocketAddr, replica: Arc<RedisServer>, channel: Rc<str>) {
        let mut pause = Backoff::default();
        loop {
            let Err(why) = self.receive_from(at, &replica, &channel).await;
            tracing::debug!(%replica, %why, "no markers are received");
            pause.wait().await;
        }
    }

    async fn receive_from(
        &self,
        at: SocketAddr,
        replica: &RedisServer,
        channel: &str,
    ) -> Result<Infallible, StoreDownReason> {
        let mut link = Link::open(replica, DEAD_PEER_TIMEOUT).await?;
        link.send(&command([b"SUBSCRIBE", channel.as_bytes()].into_iter()));

        loop {
            let reply = link.reply().await?;
            if let Some(progress) = self.replicas.borrow_mut().get_mut(&at) {
                match parse(&reply) {
                    ServerReply::Subscribed(_) => {
                        progress.judged_from = progress.judged_from.min(Instant::now());
                        self.needs_marker.notify_one();
                    }
                    ServerReply::Message { .. } => {
                        let marker = marker_of(&reply).ok_or(StoreDownReason::Protocol)?;
                        progress.marker = progress.marker.max(marker);
                    }
                    _ => return Err(StoreDownReason::Refusing),
                }
            }
            self.release();
        }
    }
}

fn marker_of(message: &[u8]) -> Option<u64> {
    let text = CommandArguments::of(message).nth(2)?;
    str::from_utf8(text).ok()?.parse().ok()
}

/// The pause before the next connection. It doubles while the connections fail at once.
#[derive(Default)]
struct Backoff(Option<(Instant, Duration)>);

impl Backoff {
    async fn wait(&mut self) {
        let recent = self
            .0
            .filter(|(ended_at, _)| ended_at.elapsed() < PAUSE_MAX);
        let pause = recent.map_or(PAUSE_MIN, |(_, pause)| (2 * pause).min(PAUSE_MAX));
        sleep(pause).await;
        self.0 = Some((Instant::now(), pause));
    }
}
