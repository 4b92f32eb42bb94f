//! The queue of unanswered commands, kept so that they can be resent to another server.
//!
//! The sent requests are at the front. Redis replies in order, so each reply belongs to the first
//! of them, the *awaited* request. A client's *outbox* writes the replies to that client.
//!
//! The *endpoint* is this proxy between a host's Redis clients and the current server. A *refusal*
//! is a temporary error from the server, such as `READONLY` or `LOADING`. The endpoint then drops
//! the connection, and retries.

use crate::frame::{Protocol, Scanner};
use crate::outbox::Outbox;
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Waker;
use std::time::{Duration, Instant};

/// Maximum waiting commands of all clients. There is also a limit in bytes.
const WAITING_MAX: usize = 200_000;
/// Bytes collected for one write.
const WRITE_BYTES: usize = 256 * 1024;

/// One command, or a batch of repeatable commands that arrived together and are forwarded together.
pub(crate) struct Request {
    pub(crate) message: Bytes,
    /// Number of unanswered commands.
    pub(crate) commands: usize,
    /// Number of leading commands that are already answered.
    answered: usize,
    /// Whether the command must not be sent twice, because it is not known to be idempotent.
    pub(crate) once: bool,
    kind: RequestKind,
    pub(crate) received_at: Instant,
    /// The client's outbox and the sequence number of the next reply; `None` after the request has
    /// timed out.
    reply_to: Option<(Rc<Outbox>, u64)>,
}

/// Requests that need special handling.
#[derive(Clone, Copy)]
enum RequestKind {
    Plain,
    /// A published message. If it cannot be delivered, the reply is that no subscriber received it.
    /// Socket.IO's adapter ignores the reply, so an error would end its process.
    Publish,
    /// A command that may wait at the server for this long.
    Blocking(Duration),
    /// A block from `MULTI` to `EXEC`. The client gets only the last reply.
    Transaction {
        /// Number of earlier replies, and how many of them have arrived.
        hidden: u32,
        skipped: u32,
        /// The client's protocol if keys are watched. A lost connection then counts as a conflict.
        watch: Option<Protocol>,
    },
}

impl Request {
    /// Creates a request and reserves its places in the client's outbox.
    pub(crate) fn new(
        message: Bytes,
        commands: usize,
        once: bool,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        let reply_to = Some((Rc::clone(outbox), outbox.reserve_places(commands)));
        Self {
            message,
            commands,
            answered: 0,
            once,
            kind: RequestKind::Plain,
            received_at,
            reply_to,
        }
    }

    pub(crate) fn publish(message: Bytes, received_at: Instant, outbox: &Rc<Outbox>) -> Self {
        Self {
            kind: RequestKind::Publish,
            ..Self::new(message, 1, true, received_at, outbox)
        }
    }

    pub(crate) fn blocking(
        message: Bytes,
        time: Duration,
        once: bool,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        Self {
            kind: RequestKind::Blocking(time),
            ..Self::new(message, 1, once, received_at, outbox)
        }
    }

    pub(crate) fn transaction(
        block: Bytes,
        hidden: u32,
        watch: Option<Protocol>,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        Self {
            kind: RequestKind::Transaction {
                hidden,
                skipped: 0,
                watch,
            },
            ..Self::new(block, 1, true, received_at, outbox)
        }
    }

    /// Creates a command of the endpoint itself, whose reply is discarded.
    pub(crate) const fn without_reply(message: Bytes, received_at: Instant) -> Self {
        Self {
            message,
            commands: 1,
            answered: 0,
            once: false,
            kind: RequestKind::Plain,
            received_at,
            reply_to: None,
        }
    }

    /// Whether the message is exactly one command.
    pub(crate) const fn is_single(&self) -> bool {
        self.commands + self.answered == 1 && !matches!(self.kind, RequestKind::Transaction { .. })
    }

    /// Whether this is a transaction whose `MULTI` is unanswered. If the server refuses `MULTI`, it
    /// may still execute the following commands one by one.
    const fn awaits_reply_to_multi(&self) -> bool {
        matches!(self.kind, RequestKind::Transaction { skipped: 0, .. })
    }

    /// Returns the reply to each command when no server has answered.
    const fn failure<'a>(&self, error: &'a [u8]) -> &'a [u8] {
        if matches!(self.kind, RequestKind::Publish) {
            b":0\r\n"
        } else {
            error
        }
    }

    /// Ends a request that no server has answered.
    pub(crate) fn fail(self, error: &[u8]) {
        let reply = self.failure(error);
        self.answer(reply);
    }

    /// Delivers the replies to the next commands. `more` means that further replies of the same
    /// batch follow.
    fn answer_some(&mut self, answers: &[u8], commands: usize, more: bool) {
        self.commands -= commands;
        self.answered += commands;
        if let Some((outbox, number)) = &mut self.reply_to {
            outbox.answer(*number, answers, commands, more || self.commands > 0);
            *number += commands as u64;
        }
    }

    /// Whether both requests came from one read of the same client.
    fn is_same_read(&self, other: &Self) -> bool {
        let clients = self.reply_to.as_ref().zip(other.reply_to.as_ref());
        self.received_at == other.received_at
            && clients.is_some_and(|((one, _), (other, _))| Rc::ptr_eq(one, other))
    }

    /// Gives every unanswered command the same reply.
    pub(crate) fn answer(mut self, answer: &[u8]) {
        self.answer_some(&answer.repeat(self.commands), self.commands, false);
    }

    /// Returns the unanswered remainder, for resending.
    fn rest(mut self) -> Self {
        if let RequestKind::Transaction { skipped, .. } = &mut self.kind {
            *skipped = 0;
        }
        let mut scanner = Scanner::of_commands();
        for _ in 0..std::mem::take(&mut self.answered) {
            if let Ok(Some(end)) = scanner.scan(&self.message) {
                self.message.advance(end);
            }
        }
        self
    }
}

/// The commands of all clients for one database, in order of arrival.
#[derive(Default)]
pub(crate) struct Queue {
    requests: VecDeque<Request>,
    /// Number of requests sent on the current connection.
    sent: usize,
    commands: usize,
    bytes: usize,
    waker: Option<Waker>,
}

impl Queue {
    /// Queues a request, unless the queue is full.
    pub(crate) fn push(&mut self, request: Request, bytes_max: usize) -> Result<(), Request> {
        if self.commands >= WAITING_MAX || self.bytes + request.message.len() > bytes_max {
            return Err(request);
        }
        self.bytes += request.message.len();
        self.commands += request.commands;
        self.requests.push_back(request);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
        Ok(())
    }

    /// Registers the writer, to be woken when a request arrives.
    pub(crate) fn register_waker(&mut self, waker: &Waker) {
        if self
            .waker
            .as_ref()
            .is_none_or(|known| !known.will_wake(waker))
        {
            self.waker = Some(waker.clone());
        }
    }

    /// Appends unsent requests to `out`, until it holds `WRITE_BYTES` bytes.
    pub(crate) fn gather(&mut self, out: &mut BytesMut) {
        while out.len() < WRITE_BYTES {
            let Some(request) = self.requests.get(self.sent) else {
                return;
            };
            out.extend_from_slice(&request.message);
            self.sent += 1;
        }
    }

    /// Whether there are unsent requests.
    pub(crate) fn has_more(&self) -> bool {
        self.requests.len() > self.sent
    }

    /// Whether replies are outstanding.
    pub(crate) fn is_awaiting(&self) -> bool {
        self.sent > 0
    }

    /// Returns the number of waiting commands.
    pub(crate) const fn len(&self) -> usize {
        self.commands
    }

    /// Returns the bytes of the waiting commands.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of commands that are sent and unanswered.
    pub(crate) fn in_flight(&self) -> usize {
        self.requests
            .iter()
            .take(self.sent)
            .map(|request| request.commands)
            .sum()
    }

    /// Returns the request that the next replies belong to; `None` if no request was sent.
    pub(crate) fn awaited(&self) -> Option<&Request> {
        if !self.is_awaiting() {
            return None;
        }
        self.requests.front()
    }

    /// Delivers the replies to this many commands of the awaited request.
    ///
    /// `commands` must not exceed the request's unanswered commands. A transaction counts as one
    /// command, and needs one call for each of its replies. A fully answered request leaves the
    /// queue.
    ///
    /// Without a sent request, the replies belong to no command and are ignored.
    pub(crate) fn answered(&mut self, answers: &[u8], commands: usize) {
        if !self.is_awaiting() {
            return;
        }

        // Commands that a client sent together get their replies in one write: `more` makes the
        // outbox hold these replies back. That must not happen before a blocking command, whose
        // reply may take very long.
        let follows = |next: &Request| {
            next.is_same_read(&self.requests[0]) && !matches!(next.kind, RequestKind::Blocking(_))
        };
        let more = self.requests.get(1).is_some_and(follows);
        let Some(request) = self.requests.front_mut() else {
            return;
        };

        // The client got its replies to `MULTI` and the queued commands from the endpoint. So the
        // server's `hidden` replies to them are dropped, and only that to `EXEC` is delivered.
        if let RequestKind::Transaction {
            hidden, skipped, ..
        } = &mut request.kind
            && skipped < hidden
        {
            *skipped += 1;
            return;
        }

        request.answer_some(answers, commands, more);
        self.commands -= commands;
        if request.commands == 0 {
            self.sent -= 1;
            self.bytes -= request.message.len();
            self.requests.pop_front();
        }
    }

    /// Requeues the sent requests after a lost connection. `refused` means that the server has
    /// refused the oldest unanswered command, and so has not executed it.
    ///
    /// Returns the requests that may have run and must not run twice, oldest first. The caller must
    /// fail them. The remaining transactions that watch keys end here as conflicts.
    pub(crate) fn requeue_after_disconnect(&mut self, refused: bool) -> Vec<Request> {
        // The outbox may hold replies back for the rest of their batch, which is now delayed.
        if let Some((outbox, _)) = self
            .requests
            .front()
            .and_then(|request| request.reply_to.as_ref())
        {
            outbox.flush();
        }

        let in_flight = std::mem::take(&mut self.sent);
        let sent_requests: Vec<_> = self.requests.drain(..in_flight).collect();
        let mut unrepeatable = Vec::new();

        // The newest comes first, so that `push_front` restores the order.
        for (index, request) in sent_requests.into_iter().enumerate().rev() {
            if request.reply_to.is_none() {
                continue; // timed out, or the endpoint's own command: no client waits for it
            }

            // Replies come in order, so a refusal concerns the oldest request.
            let was_refused = refused && index == 0;
            let may_have_run = !was_refused || request.awaits_reply_to_multi();
            if request.once && may_have_run {
                unrepeatable.push(request);
            } else {
                self.requests.push_front(request.rest());
            }
        }

        self.fail_watched_transactions();
        self.recount();
        unrepeatable.reverse();
        unrepeatable
    }

    /// Ends each waiting transaction that watches keys with the null reply of a conflict, so that
    /// its client can retry. Redis forgets `WATCH` with the connection, so a key may change
    /// unnoticed.
    fn fail_watched_transactions(&mut self) {
        for request in std::mem::take(&mut self.requests) {
            match request.kind {
                RequestKind::Transaction {
                    watch: Some(protocol),
                    ..
                } => {
                    request.answer(protocol.null_array());
                }
                _ => self.requests.push_back(request),
            }
        }
    }

    fn recount(&mut self) {
        self.bytes = self
            .requests
            .iter()
            .map(|request| request.message.len())
            .sum();
        self.commands = self.requests.iter().map(|request| request.commands).sum();
    }

    /// Removes the unsent requests that `answer` can serve, and returns them with their replies.
    pub(crate) fn take_answerable(
        &mut self,
        answer: impl Fn(&[u8]) -> Option<Bytes>,
    ) -> Vec<(Request, Bytes)> {
        let mut answered = Vec::new();
        for request in self.requests.split_off(self.sent) {
            if request.is_single()
                && let Some(answer) = answer(&request.message)
            {
                answered.push((request, answer));
            } else {
                self.requests.push_back(request);
            }
        }
        self.recount();
        answered
    }

    /// Returns for how long the awaited command may block, if it is a blocking one.
    pub(crate) fn blocking_time(&self) -> Option<Duration> {
        if let RequestKind::Blocking(time) = self.awaited()?.kind {
            Some(time)
        } else {
            None
        }
    }

    /// Returns whether a blocking command is awaited. The time behind it then counts for no
    /// timeout.
    pub(crate) fn restart_timeouts_if_blocked(&mut self) -> bool {
        if self.blocking_time().is_none() {
            return false;
        }

        let now = Instant::now();
        for request in &mut self.requests {
            request.received_at = now;
        }
        true
    }

    /// Returns the arrival time of the oldest command whose timeout runs.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        if self.blocking_time().is_some() {
            return None;
        }

        let waiting = self
            .requests
            .iter()
            .find(|request| request.reply_to.is_some());
        waiting.map(|request| request.received_at)
    }

    /// Sends `answer` to all commands that have waited for `timeout`. Returns their number.
    pub(crate) fn expire(&mut self, timeout: Duration, answer: &[u8]) -> usize {
        let mut expired = 0;
        let mut overdue_requests = 0;
        for request in &mut self.requests {
            if request.received_at.elapsed() < timeout {
                break;
            }

            overdue_requests += 1;
            if let Some((outbox, number)) = request.reply_to.take() {
                outbox.answer(
                    number,
                    &request.failure(answer).repeat(request.commands),
                    request.commands,
                    false,
                );
                expired += request.commands;
            }
        }

        // Sent requests stay queued, because their replies will still arrive. Unsent ones are
        // removed.
        if overdue_requests > self.sent {
            self.requests.drain(self.sent..overdue_requests);
            self.recount();
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(message: &'static str, once: bool) -> Request {
        Request::new(
            Bytes::from_static(message.as_bytes()),
            1,
            once,
            Instant::now(),
            &Rc::default(),
        )
    }

    fn queue(requests: &[(&'static str, bool)]) -> Queue {
        let mut queue = Queue::default();
        for (message, once) in requests {
            assert!(queue.push(request(message, *once), 1_000).is_ok());
        }
        queue
    }

    fn gathered(queue: &mut Queue) -> String {
        let mut out = BytesMut::new();
        queue.gather(&mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    fn texts(requests: &[Request]) -> Vec<&[u8]> {
        requests.iter().map(|request| &*request.message).collect()
    }

    #[test]
    fn only_repeatable_commands_are_resent_after_a_disconnect() {
        let mut queue = queue(&[("a", false), ("b", true), ("c", false)]);
        assert_eq!(gathered(&mut queue), "abc");
        assert!(queue.push(request("d", true), 1_000).is_ok());
        assert_eq!(queue.awaited().unwrap().message, "a");

        queue.answered(b"+1", 1);
        assert_eq!(texts(&queue.requeue_after_disconnect(false)), [b"b"]);
        assert_eq!(
            gathered(&mut queue),
            "cd",
            "an unsent command is no failure"
        );
        assert_eq!(queue.bytes, 2);
    }

    #[test]
    fn a_refused_command_is_resent() {
        let mut queue = queue(&[("a", true), ("b", true)]);
        gathered(&mut queue);
        assert_eq!(texts(&queue.requeue_after_disconnect(true)), [b"b"]);
        assert_eq!(gathered(&mut queue), "a");
    }

    #[test]
    fn an_expired_command_fails_but_its_reply_is_still_awaited() {
        let mut queue = queue(&[("a", false), ("b", false)]);
        gathered(&mut queue);
        assert!(queue.push(request("c", false), 1_000).is_ok());
        assert_eq!(queue.expire(Duration::from_secs(60), b"-late"), 0);
        assert_eq!(queue.expire(Duration::ZERO, b"-late"), 3);
        assert_eq!((queue.len(), queue.oldest()), (2, None));
        queue.answered(b"+1", 1);
        assert_eq!(queue.requeue_after_disconnect(false).len(), 0);
        assert_eq!((queue.len(), queue.bytes), (0, 0));
    }

    #[test]
    fn a_batch_is_resent_from_its_first_unanswered_command() {
        let mut queue = Queue::default();
        let outbox = Rc::default();
        let message = "*1\r\n$1\r\na\r\n*1\r\n$1\r\nb\r\n*1\r\n$1\r\nc\r\n";
        let request = Request::new(message.into(), 3, false, Instant::now(), &outbox);
        assert!(queue.push(request, 1_000).is_ok());
        assert_eq!(gathered(&mut queue), message);

        queue.answered(b"+1+2", 2);
        assert_eq!(
            (queue.len(), queue.in_flight(), outbox.unanswered_commands()),
            (1, 1, 1)
        );
        assert!(queue.requeue_after_disconnect(false).is_empty());
        assert_eq!(gathered(&mut queue), "*1\r\n$1\r\nc\r\n");
        assert_eq!(queue.bytes, 11);
        assert_eq!(queue.expire(Duration::ZERO, b"-late"), 1);

        queue.answered(b"+3", 1);
        assert_eq!(
            (
                queue.len(),
                queue.bytes,
                outbox.unanswered_commands(),
                outbox.unwritten_bytes()
            ),
            (0, 0, 0, "+1+2-late".len())
        );
    }

    #[test]
    fn a_full_queue_refuses_requests() {
        let mut queue = queue(&[("abcd", false)]);
        assert!(queue.push(request("ef", false), 5).is_err());
        assert!(queue.push(request("e", false), 5).is_ok());
    }
}
