//! The queue of unanswered commands, kept so that they can be resent to another server.
//!
//! The sent requests are at the front. Redis replies in order, so each reply belongs to the first
//! of them, the *awaited* request.

use super::server_change::ServerChange;
use crate::blocking::BlockingCommand;
use crate::frame::Scanner;
use crate::outbox::Flush;
use crate::request::{Outcome, Request, ServerTag};
use crate::watch::{WATCH_LOST, Watch, WatchGate, WatchStep};
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::Waker;
use std::time::{Duration, Instant};

/// Maximum waiting commands of all clients. There is also a limit in bytes.
const WAITING_MAX: usize = 200_000;
/// Bytes collected for one write.
const WRITE_BYTES: usize = 256 * 1024;

/// The commands of all clients for one database, in order of arrival.
#[derive(Default)]
pub(super) struct Queue {
    requests: VecDeque<Request>,
    /// Number of requests sent on the current connection.
    sent: usize,
    commands: usize,
    bytes: usize,
    waker: Option<Waker>,
    /// The watch that the server has, once it has read all sent requests.
    watch: Option<Watch>,
    /// The server of the current connection.
    pub(super) server: ServerTag,
    /// The last time at which the server took more of a backlog. Timeouts count from then.
    pub(super) progressed_at: Option<Instant>,
    /// Writes that must be repeated before the sent requests, oldest first.
    recalled: VecDeque<Request>,
}

/// What the next unsent request needs because of a watch.
enum WatchNeed {
    Nothing,
    /// It would begin a watch, and the gate is closed.
    Wait,
    /// The server has another watch, whose `UNWATCH` or transaction was never sent.
    Unwatch,
    /// It is a transaction whose watch the server lacks.
    Fail,
}

impl Queue {
    /// Queues a request, unless the queue is full.
    pub(super) fn push(&mut self, request: Request, bytes_max: usize) -> Result<(), Request> {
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

    /// Registers the sending task, to be woken when a request arrives.
    pub(super) fn register_waker(&mut self, waker: &Waker) {
        if self
            .waker
            .as_ref()
            .is_none_or(|known| !known.will_wake(waker))
        {
            self.waker = Some(waker.clone());
        }
    }

    /// Appends unsent requests to `out`, until it holds `WRITE_BYTES` bytes. A blocking command
    /// travels alone, so that it can continue at another server without changing the order.
    pub(super) fn gather(&mut self, out: &mut BytesMut, gate: &WatchGate, change: &ServerChange) {
        while out.len() < WRITE_BYTES && !self.is_blocked() {
            let Some(request) = self.requests.get_mut(self.sent) else {
                return;
            };
            if self.sent > 0 && request.as_blocking().is_some() {
                return;
            }

            if request.counts_subscribers() && change.is_recent() {
                return;
            }

            // The client takes its commands for failed, and may have repeated them already.
            let is_abandoned =
                |request: &Request| request.client().is_some_and(|client| client.is_aborted());
            if is_abandoned(request) {
                self.take_unsent(is_abandoned);
                continue;
            }

            let step = request.watch_step();
            match step.map_or(WatchNeed::Nothing, |it| follow(&mut self.watch, it, gate)) {
                WatchNeed::Nothing => {
                    request.encode(out, self.server);
                    self.sent += 1;
                }
                WatchNeed::Wait => return,
                WatchNeed::Unwatch => {
                    let unwatch = Request::unwatch(request.received_at);
                    self.requests.insert(self.sent, unwatch);
                    self.recount();
                }
                WatchNeed::Fail => {
                    let failed = self.requests.remove(self.sent);
                    self.recount();
                    if let Some(request) = failed {
                        request.fail(WATCH_LOST);
                    }
                }
            }
        }
    }

    /// Whether the server has a watch that can still succeed.
    pub(super) fn has_watch(&self) -> bool {
        self.watch.as_ref().is_some_and(|watch| !watch.is_lost())
    }

    /// Whether there are unsent requests.
    pub(super) fn has_more(&self) -> bool {
        self.requests.len() > self.sent
    }

    /// Whether replies are outstanding.
    pub(super) fn is_awaiting(&self) -> bool {
        self.sent > 0
    }

    /// Returns the number of waiting commands.
    pub(super) const fn len(&self) -> usize {
        self.commands
    }

    /// Returns the bytes of the waiting commands.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of commands that are sent and unanswered.
    pub(super) fn in_flight(&self) -> usize {
        self.requests
            .iter()
            .take(self.sent)
            .map(|request| request.commands)
            .sum()
    }

    /// Returns the request that the next replies belong to; `None` if no request was sent.
    pub(super) fn awaited(&self) -> Option<&Request> {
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
    pub(super) fn answered(&mut self, answers: &[u8], commands: usize) {
        if !self.is_awaiting() {
            return;
        }

        // Commands that a client sent together get their replies in one write.
        let more_follow = self.sent > 1 && self.requests[1].is_same_read(&self.requests[0]);
        let flush = if more_follow {
            Flush::Later
        } else {
            Flush::Now
        };
        let Some(request) = self.requests.front_mut() else {
            return;
        };

        if request.takes_hidden_reply(answers) {
            return;
        }

        request.answer_some(answers, commands, flush);
        self.commands -= commands;
        if request.commands == 0 {
            self.sent -= 1;
            self.bytes -= request.message.len();
            self.requests.pop_front();
        }
    }

    /// Like [`Self::answered`], but returns these commands instead of answering them. Returns `None`
    /// for a reply that no client sees.
    pub(super) fn take_answered(&mut self, answers: &[u8], commands: usize) -> Option<Request> {
        let request = self.requests.front_mut()?;
        if request.takes_hidden_reply(answers) {
            return None;
        }

        self.commands -= commands;
        let answered = if commands < request.commands {
            request.split_to(commands)
        } else {
            self.sent -= 1;
            self.requests.pop_front()?
        };
        self.bytes -= answered.message.len();
        Some(answered)
    }

    /// Puts an answered write back at the front. While other requests are under way, it waits for
    /// the end of their connection.
    pub(super) fn recall(&mut self, write: Request) {
        if self.is_awaiting() {
            self.recalled.push_front(write.rest());
        } else {
            let write = write.rest();
            self.bytes += write.message.len();
            self.commands += write.commands;
            self.requests.push_front(write);
        }

        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn has_recalled(&self) -> bool {
        !self.recalled.is_empty()
    }

    /// Removes the sent requests, oldest first.
    fn take_sent(&mut self) -> Vec<Request> {
        // The outbox may hold replies back for the rest of their batch, which is now delayed.
        if let Some(outbox) = self.awaited().and_then(Request::client) {
            outbox.flush();
        }

        let sent = std::mem::take(&mut self.sent);
        self.requests.drain(..sent).collect()
    }

    /// Removes the unsent requests that `is_taken` selects, oldest first.
    pub(super) fn take_unsent(&mut self, is_taken: impl Fn(&Request) -> bool) -> Vec<Request> {
        let unsent = self.requests.split_off(self.sent);
        let (taken, kept): (Vec<_>, Vec<_>) = unsent.into_iter().partition(is_taken);
        self.requests.extend(kept);
        self.recount();
        taken
    }

    /// Requeues the sent requests after a lost connection, as far as `may_repeat` allows. Returns
    /// the others, oldest first. The caller must fail them.
    pub(super) fn requeue_after_disconnect(
        &mut self,
        may_repeat: impl Fn(&Request) -> bool,
    ) -> Vec<Request> {
        let mut sent = self.take_sent();
        sent.retain(|request| request.client().is_some());
        let (repeated, failed): (Vec<_>, Vec<_>) = sent.into_iter().partition(may_repeat);
        for mut request in repeated.into_iter().rev() {
            request.may_have_run = true;
            self.requests.push_front(request.rest());
        }
        while let Some(write) = self.recalled.pop_back() {
            self.requests.push_front(write);
        }

        if let Some(watch) = self.watch.take() {
            watch.forget();
        }
        self.recount();
        failed
    }

    /// Requeues the sent requests that had no effect, according to their `replies`. Returns the
    /// others, which the caller must finish. Returns `None` while replies are missing.
    ///
    /// A refused command must not run after a later write of its client. Such a client gets the
    /// refusal, as from a direct connection. A published message is no write.
    pub(super) fn requeue_refused<'r>(
        &mut self,
        replies: &'r [u8],
    ) -> Option<Vec<(Request, Outcome<'r>)>> {
        let mut replies = Scanner::of_answers().messages(replies);
        let sent = self.requests.range(..self.sent);
        let outcomes: Vec<_> = sent
            .map(|request| request.outcome(&mut replies))
            .collect::<Option<_>>()?;

        let mut clients_with_later_writes = BTreeSet::new();
        let mut finished = Vec::new();
        for (request, outcome) in self.take_sent().into_iter().zip(outcomes).rev() {
            let Some(client) = request.client().map(Rc::as_ptr) else {
                continue;
            };
            if outcome.had_effect && !request.is_publish() {
                clients_with_later_writes.insert(client);
            }

            if outcome.had_effect || clients_with_later_writes.contains(&client) {
                finished.push((request, outcome));
            } else {
                self.requests.push_front(request.rest());
            }
        }

        self.recount();
        finished.reverse();
        Some(finished)
    }

    fn recount(&mut self) {
        self.bytes = self
            .requests
            .iter()
            .map(|request| request.message.len())
            .sum();
        self.commands = self.requests.iter().map(|request| request.commands).sum();
    }

    /// Answers the single commands that `answer` can serve, and returns their number.
    pub(super) fn answer_early(&mut self, answer: impl Fn(&[u8]) -> Option<Bytes>) -> usize {
        let mut answered = 0;
        for request in &mut self.requests {
            if request.is_single()
                && request.client().is_some()
                && let Some(answer) = answer(&request.message)
            {
                request.answer_early(&answer);
                answered += 1;
            }
        }

        self.take_unsent(|request| {
            request.client().is_none() && answer(&request.message).is_some()
        });
        answered
    }

    /// Whether the awaited command is a blocking command.
    #[inline]
    pub(super) fn is_blocked(&self) -> bool {
        self.awaited().and_then(Request::as_blocking).is_some()
    }

    /// Returns for how long the awaited command may block, if it is a blocking command.
    pub(super) fn blocking_time(&self) -> Option<Duration> {
        self.awaited()?
            .as_blocking()
            .map(BlockingCommand::longest_wait)
    }

    /// The time at or behind a blocking command counts for no timeout.
    #[inline]
    pub(super) fn restart_timeouts_if_blocked(&mut self) {
        if self.is_blocked() {
            let now = Instant::now();
            for request in &mut self.requests {
                request.received_at = now;
            }
        }
    }

    /// Returns the time from which the timeout of the oldest unsent command counts, if it runs.
    pub(super) fn oldest_unsent(&self) -> Option<Instant> {
        if self.is_blocked() {
            return None;
        }
        let received_at = self.requests.get(self.sent)?.received_at;
        Some(received_at).max(self.progressed_at)
    }

    /// Removes the unsent requests that have waited for `timeout`. A sent request can only time out
    /// with its connection, because it could otherwise take effect after its failure.
    pub(super) fn take_expired(&mut self, timeout: Duration) -> Vec<Request> {
        let mut expired = Vec::new();
        while self
            .oldest_unsent()
            .is_some_and(|received_at| received_at.elapsed() >= timeout)
            && let Some(request) = self.requests.remove(self.sent)
        {
            self.commands -= request.commands;
            self.bytes -= request.message.len();
            expired.push(request);
        }
        expired
    }
}

/// Returns what a request needs before it is sent. If that is nothing, it updates `at_server`.
fn follow(at_server: &mut Option<Watch>, step: WatchStep<'_>, gate: &WatchGate) -> WatchNeed {
    let present = at_server.as_ref();
    *at_server = match step {
        WatchStep::Extend(watch) if present == Some(watch) => return WatchNeed::Nothing,
        WatchStep::Extend(_) | WatchStep::Execute(None) if present.is_some() => {
            return WatchNeed::Unwatch;
        }
        WatchStep::Extend(_) if gate.is_closed() => return WatchNeed::Wait,
        WatchStep::Extend(watch) => Some(watch.clone()),
        WatchStep::Execute(Some(watch)) if present != Some(watch) || watch.is_lost() => {
            return WatchNeed::Fail;
        }
        WatchStep::Execute(_) | WatchStep::End => None,
    };
    WatchNeed::Nothing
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
        queue.gather(&mut out, &WatchGate::default(), &ServerChange::default());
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
        let failed = queue.requeue_after_disconnect(|request| !request.once);
        assert_eq!(texts(&failed), [b"b"]);
        assert_eq!(
            gathered(&mut queue),
            "cd",
            "an unsent command is no failure"
        );
        assert_eq!(queue.bytes, 2);
    }

    #[test]
    fn a_refused_command_is_resent_unless_a_later_write_of_its_client_has_run() {
        const INCR: &str = "*1\r\n$4\r\nINCR\r\n";
        const DECR: &str = "*1\r\n$4\r\nDECR\r\n";
        const GET: &str = "*1\r\n$3\r\nGET\r\n";

        let mut queue = Queue::default();
        let clients = [Rc::default(), Rc::default()];
        for (client, message) in [(0, INCR), (1, DECR), (0, INCR), (0, GET), (1, DECR)] {
            let request = Request::new(message.into(), 1, true, Instant::now(), &clients[client]);
            assert!(queue.push(request, 1_000).is_ok());
        }
        gathered(&mut queue);

        let replies = "-NOREPLICAS Not enough good replicas\r\n".repeat(3) + "$-1\r\n:-1\r\n";
        let replies = replies.as_bytes();
        assert!(
            queue
                .requeue_refused(&replies[..replies.len() - 1])
                .is_none()
        );
        for (mut request, outcome) in queue.requeue_refused(replies).unwrap() {
            let replies = request.visible_replies(&outcome);
            request.finish(&replies);
        }

        assert_eq!(gathered(&mut queue), [INCR, INCR, GET].concat());
        assert_eq!(clients.map(|client| client.unanswered_commands()), [3, 0]);
    }

    #[test]
    fn only_unsent_commands_expire() {
        let mut queue = queue(&[("a", false), ("b", false)]);
        gathered(&mut queue);
        assert!(queue.push(request("c", false), 1_000).is_ok());
        assert!(queue.take_expired(Duration::from_secs(60)).is_empty());
        assert_eq!(texts(&queue.take_expired(Duration::ZERO)), [b"c"]);
        assert_eq!(
            (queue.len(), queue.bytes, queue.oldest_unsent()),
            (2, 2, None)
        );
    }

    #[test]
    fn the_commands_of_an_aborted_client_are_never_sent() {
        let mut queue = queue(&[("a", false), ("b", false), ("c", false)]);
        queue.requests[1].client().unwrap().abort();
        assert_eq!(gathered(&mut queue), "ac");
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
        assert!(queue.requeue_after_disconnect(|_| true).is_empty());
        assert_eq!(gathered(&mut queue), "*1\r\n$1\r\nc\r\n");
        assert_eq!(queue.bytes, 11);

        queue.answered(b"+3\r\n", 1);
        assert_eq!(
            (
                queue.len(),
                queue.bytes,
                outbox.unanswered_commands(),
                outbox.unwritten_bytes()
            ),
            (0, 0, 0, "+1+2+3\r\n".len())
        );
    }

    #[test]
    fn a_full_queue_refuses_requests() {
        let mut queue = queue(&[("abcd", false)]);
        assert!(queue.push(request("ef", false), 5).is_err());
        assert!(queue.push(request("e", false), 5).is_ok());
    }
}
