//! Moves subscriptions to the next primary, so that no message is lost or doubled.
//!
//! After a planned change, the former primary is a replica that has missed nothing. Both servers
//! thus send the same messages in the same order. The endpoint subscribes at both, and publishes a
//! *marker*: a message on a channel of its own. The client gets the former server's messages before
//! the marker, and the next server's messages after it.

use super::{SubscriberState, Until};
use crate::frame::{CommandArguments, Protocol, command};
use crate::link::{Link, ServerReply, marker_channel, parse};
use crate::request::Request;
use crate::route::Route;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};
use twinsite_rooms::{RedisServer, StoreDownReason};

/// Pause between two questions to a replica that is not linked yet.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl SubscriberState {
    /// Relays the rest of the `former` server's messages, and skips them at the `next` server. The
    /// client's new commands wait meanwhile.
    pub(super) async fn hand_over(
        &self,
        former: &mut Link,
        next: &mut Link,
    ) -> Result<(), StoreDownReason> {
        let marker = marker_channel();
        let marker = marker.as_bytes();
        let subscribe = command([b"SUBSCRIBE", marker].into_iter());
        former.send(&self.outgoing.take());
        former.send(&subscribe);
        next.send(&self.subscriptions.borrow().restore());
        next.send(&subscribe);

        let ready = Until::Subscribed(marker);
        tokio::try_join!(self.relay(former, ready), skip(next, ready))?;

        let publish = command([b"PUBLISH", marker, b""].into_iter());
        let primary = self.servers.of(0, Protocol::Resp2);
        primary.submit(Request::without_reply(publish.into(), Instant::now()));

        let arrived = Until::Message(marker);
        tokio::try_join!(self.relay(former, arrived), skip(next, arrived))?;
        next.send(&command([b"UNSUBSCRIBE", marker].into_iter()));
        Ok(())
    }
}

async fn skip(link: &mut Link, until: Until<'_>) -> Result<(), StoreDownReason> {
    loop {
        match parse(&link.reply().await?) {
            ServerReply::Error => return Err(StoreDownReason::Refusing),
            reply if until.is_reached_by(&reply) => return Ok(()),
            _ => {}
        }
    }
}

/// Which of the next primary's messages the former one sends too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuity {
    None,
    /// All but the notifications of expired keys, which Redis does not replicate.
    WithoutExpiries,
    /// All, because the server sends no such notifications.
    Complete,
}

/// Finds out whether the former primary has missed nothing. All subscribers share one question.
#[derive(Default)]
pub(crate) struct ReplicationCheck(RefCell<Option<SharedAnswer>>);

struct SharedAnswer {
    former: String,
    next: Route,
    continuity: Rc<OnceCell<Continuity>>,
}

impl ReplicationCheck {
    pub(super) async fn continuity(
        &self,
        former: &RedisServer,
        next: &Route,
        response_timeout: Duration,
    ) -> Continuity {
        let is_this_change =
            |it: &SharedAnswer| it.former == former.to_string() && it.next.is_same_target(next);
        let shared = self.0.take().filter(is_this_change);
        let shared = shared.unwrap_or_else(|| SharedAnswer {
            former: former.to_string(),
            next: next.clone(),
            continuity: Rc::default(),
        });
        let answer = Rc::clone(&shared.continuity);
        self.0.replace(Some(shared));

        let ask = async {
            let asked = timeout(2 * response_timeout, ask_former(former, response_timeout));
            asked
                .await
                .ok()
                .and_then(Result::ok)
                .unwrap_or(Continuity::None)
        };
        *answer.get_or_init(|| ask).await
    }
}

async fn ask_former(
    former: &RedisServer,
    response_timeout: Duration,
) -> Result<Continuity, StoreDownReason> {
    let mut link = Link::open(former, response_timeout).await?;
    if !has_missed_nothing(&mut link).await? {
        return Ok(Continuity::None);
    }

    let question: [&[u8]; 3] = [b"CONFIG", b"GET", b"notify-keyspace-events"];
    link.send(&command(question.into_iter()));
    let reply = link.reply().await?;

    // `x` stands for expired keys, and `A` for all usual events. An ACL may forbid the question.
    let classes = CommandArguments::of(&reply)
        .nth(1)
        .filter(|_| reply[0] == b'*');
    if classes.is_none_or(|classes| classes.contains(&b'x') || classes.contains(&b'A')) {
        Ok(Continuity::WithoutExpiries)
    } else {
        Ok(Continuity::Complete)
    }
}

/// Whether a server has become a replica without a full synchronisation, which carries no messages.
async fn has_missed_nothing(link: &mut Link) -> Result<bool, StoreDownReason> {
    loop {
        link.send(&command([&b"INFO"[..], b"replication"].into_iter()));
        let reply = link.reply().await?;
        let info = String::from_utf8_lossy(&reply);
        let has_line = |wanted| info.lines().any(|line| line == wanted);

        if !has_line("role:slave") {
            return Ok(false);
        }
        if has_line("master_link_status:up") {
            // A full synchronisation erases the record of the former history.
            return Ok(!has_line("second_repl_offset:-1"));
        }
        sleep(LINK_POLL_INTERVAL).await;
    }
}
