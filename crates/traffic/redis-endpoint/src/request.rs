//! A client's command on its way to a server, with the place for its reply.

mod cursor;

pub(crate) use cursor::ServerTag;

use crate::blocking::{BlockingCommand, BlockingSyntax};
use crate::commands::only_reads;
use crate::frame::{CommandArguments, Scanner};
use crate::outbox::{Flush, Outbox};
use crate::refusals::is_temporary_refusal;
use crate::watch::{Watch, WatchStep};
use bytes::{Buf, Bytes, BytesMut};
use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Instant;

/// The reply to a command that was sent, and must not be repeated.
pub(crate) const UNKNOWN_OUTCOME: &[u8] =
    b"-ERR twinsite: the connection to Redis was lost; it is unknown whether this was done\r\n";

/// Receives the reply to a query of the endpoint.
pub(crate) type QueryReply = Rc<OnceCell<Vec<u8>>>;

/// One command, or a batch of repeatable commands that arrived together and are forwarded together.
pub(crate) struct Request {
    pub(crate) message: Bytes,
    /// Number of unanswered commands.
    pub(crate) commands: usize,
    /// Number of leading commands that are already answered.
    answered: usize,
    /// Whether the command must not be sent twice, because it is not known to be idempotent.
    pub(crate) once: bool,
    /// Whether one of the commands may change data. A published message does not.
    pub(crate) may_write: bool,
    /// Whether an earlier run may have changed data, because its reply was lost or reported a change.
    pub(crate) may_have_run: bool,
    kind: RequestKind,
    pub(crate) received_at: Instant,
    /// The client's outbox and the sequence number of the next reply; `None` if no client waits.
    reply_to: Option<(Rc<Outbox>, u64)>,
}

/// Requests that need special handling.
enum RequestKind {
    Plain,
    /// A published message.
    Publish,
    /// A command with a cursor at this position, and the server that it was last sent to.
    Scan {
        cursor_at: usize,
        server: ServerTag,
    },
    /// `PUBSUB`.
    CountSubscribers,
    /// A command that may wait at the server.
    Blocking(Box<BlockingCommand>),
    /// A query of the endpoint. The client gets an empty reply, which wakes the client's task.
    Query(QueryReply),
    Watch(Watch),
    /// The endpoint's own `UNWATCH`.
    Unwatch,
    /// A block from `MULTI` to `EXEC`. The client gets only the last reply.
    Transaction {
        /// Number of earlier replies, and how many of them have arrived.
        hidden: u32,
        skipped: u32,
        watch: Option<Watch>,
    },
}

/// The server's replies to one request.
pub(crate) struct Outcome<'r> {
    replies: Vec<&'r [u8]>,
    /// Whether the server has executed a command that may change data.
    pub(crate) had_effect: bool,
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
            may_write: true,
            may_have_run: false,
            kind: RequestKind::Plain,
            received_at,
            reply_to,
        }
    }

    /// Creates a request whose commands only read.
    pub(crate) fn read(
        message: Bytes,
        commands: usize,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        Self {
            may_write: false,
            ..Self::new(message, commands, false, received_at, outbox)
        }
    }

    /// Creates a request for one command that must not be sent twice.
    pub(crate) fn once(message: Bytes, received_at: Instant, outbox: &Rc<Outbox>) -> Self {
        Self {
            may_write: !only_reads(CommandArguments::of(&message)),
            ..Self::new(message, 1, true, received_at, outbox)
        }
    }

    pub(crate) fn publish(message: Bytes, received_at: Instant, outbox: &Rc<Outbox>) -> Self {
        Self {
            kind: RequestKind::Publish,
            may_write: false,
            ..Self::new(message, 1, true, received_at, outbox)
        }
    }

    pub(crate) fn scan(
        message: Bytes,
        cursor_at: usize,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        let server = ServerTag::default();
        Self {
            kind: RequestKind::Scan { cursor_at, server },
            ..Self::read(message, 1, received_at, outbox)
        }
    }

    pub(crate) fn count_subscribers(
        message: Bytes,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        Self {
            kind: RequestKind::CountSubscribers,
            ..Self::read(message, 1, received_at, outbox)
        }
    }

    /// Creates a blocking request. After a lost connection only `XREAD` continues, because the
    /// lost reply of any other may have carried an element.
    pub(crate) fn blocking(
        message: Bytes,
        syntax: BlockingSyntax,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        let once = !only_reads(CommandArguments::of(&message));
        Self {
            kind: RequestKind::Blocking(Box::new(BlockingCommand::new(&message, syntax))),
            may_write: once,
            ..Self::new(message, 1, once, received_at, outbox)
        }
    }

    pub(crate) fn query(
        message: Bytes,
        reply: &QueryReply,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        Self {
            kind: RequestKind::Query(Rc::clone(reply)),
            ..Self::read(message, 1, received_at, outbox)
        }
    }

    pub(crate) fn transaction(
        block: Bytes,
        hidden: u32,
        watch: Option<Watch>,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        let may_write = {
            let before_exec = Scanner::of_commands()
                .messages(&block)
                .take(hidden as usize);
            !before_exec.map(CommandArguments::of).all(only_reads)
        };
        Self {
            may_write,
            kind: RequestKind::Transaction {
                hidden,
                skipped: 0,
                watch,
            },
            ..Self::new(block, 1, true, received_at, outbox)
        }
    }

    pub(crate) fn watch(
        message: Bytes,
        watch: Watch,
        received_at: Instant,
        outbox: &Rc<Outbox>,
    ) -> Self {
        Self {
            kind: RequestKind::Watch(watch),
            ..Self::read(message, 1, received_at, outbox)
        }
    }

    /// Creates an `UNWATCH` of the endpoint itself.
    pub(crate) fn unwatch(received_at: Instant) -> Self {
        let message = Bytes::from_static(b"*1\r\n$7\r\nUNWATCH\r\n");
        Self {
            kind: RequestKind::Unwatch,
            ..Self::without_reply(message, received_at)
        }
    }

    /// Creates a command of the endpoint itself, whose reply is discarded.
    pub(crate) const fn without_reply(message: Bytes, received_at: Instant) -> Self {
        Self {
            message,
            commands: 1,
            answered: 0,
            once: false,
            may_write: false,
            may_have_run: false,
            kind: RequestKind::Plain,
            received_at,
            reply_to: None,
        }
    }

    /// Whether the message is exactly one command.
    pub(crate) const fn is_single(&self) -> bool {
        self.commands + self.answered == 1 && !matches!(self.kind, RequestKind::Transaction { .. })
    }

    pub(crate) fn as_blocking(&self) -> Option<&BlockingCommand> {
        match &self.kind {
            RequestKind::Blocking(blocking) => Some(blocking),
            _ => None,
        }
    }

    pub(crate) const fn is_publish(&self) -> bool {
        matches!(self.kind, RequestKind::Publish)
    }

    #[inline]
    pub(crate) const fn counts_subscribers(&self) -> bool {
        matches!(self.kind, RequestKind::CountSubscribers)
    }

    #[inline]
    pub(crate) const fn watch_step(&self) -> Option<WatchStep<'_>> {
        match &self.kind {
            RequestKind::Watch(watch) => Some(WatchStep::Extend(watch)),
            RequestKind::Transaction { watch, .. } => Some(WatchStep::Execute(watch.as_ref())),
            RequestKind::Unwatch => Some(WatchStep::End),
            _ => None,
        }
    }

    /// Returns the outbox of the client that waits for the reply.
    pub(crate) fn client(&self) -> Option<&Rc<Outbox>> {
        self.reply_to.as_ref().map(|(outbox, _)| outbox)
    }

    /// Whether one of the unanswered commands may change data.
    pub(crate) fn writes(&self) -> bool {
        self.may_write && !self.unanswered_commands().all(only_reads)
    }

    /// Whether no timeout of the endpoint may end the wait for a reply. The reply to a blocking
    /// command may carry an element. A client that needs a close would repeat its command.
    pub(crate) fn waits_without_limit(&self) -> bool {
        self.as_blocking().is_some() || self.client().is_some_and(|it| it.closes_on_failure())
    }

    /// Makes the next commands of a batch a request of their own.
    pub(crate) fn split_to(&mut self, commands: usize) -> Self {
        let messages = Scanner::of_commands().messages(&self.message);
        let end = messages
            .take(self.answered + commands)
            .map(<[u8]>::len)
            .sum();
        let reply_to = self.reply_to.clone();

        self.commands -= commands;
        if let Some((_, number)) = &mut self.reply_to {
            *number += commands as u64;
        }
        Self {
            message: self.message.split_to(end),
            commands,
            answered: std::mem::take(&mut self.answered),
            kind: RequestKind::Plain,
            reply_to,
            ..*self
        }
    }

    fn unanswered_commands(&self) -> impl Iterator<Item = CommandArguments<'_>> {
        let answered = match self.kind {
            RequestKind::Transaction { skipped, .. } => skipped as usize,
            _ => self.answered,
        };
        let commands = Scanner::of_commands().messages(&self.message);
        commands.skip(answered).map(CommandArguments::of)
    }

    /// Appends the request to the output for the server.
    #[inline]
    pub(crate) fn encode(&mut self, out: &mut BytesMut, to: ServerTag) {
        match &mut self.kind {
            RequestKind::Scan { cursor_at, server } => {
                *server = to;
                out.extend_from_slice(&to.untag_command(&self.message, *cursor_at));
            }
            RequestKind::Blocking(blocking) => blocking.encode(Instant::now(), out),
            _ => out.extend_from_slice(&self.message),
        }
    }

    /// Takes a reply that the client must not see, and returns whether this is such a reply.
    #[inline]
    pub(crate) fn takes_hidden_reply(&mut self, reply: &[u8]) -> bool {
        match &mut self.kind {
            // The client got its replies to `MULTI` and the queued commands from the endpoint.
            RequestKind::Transaction {
                hidden, skipped, ..
            } if *skipped < *hidden => *skipped += 1,
            RequestKind::Blocking(blocking) if blocking.awaits_lookup() => {
                blocking.finish_lookup(reply);
            }
            _ => return false,
        }
        true
    }

    /// Takes this request's outstanding replies from `replies`. Returns `None` if some are missing.
    pub(crate) fn outcome<'r>(
        &self,
        replies: &mut impl Iterator<Item = &'r [u8]>,
    ) -> Option<Outcome<'r>> {
        let is_transaction = matches!(self.kind, RequestKind::Transaction { .. });
        let may_have_effect = self.may_write || self.once;
        let mut outcome = Outcome {
            replies: Vec::new(),
            had_effect: false,
        };

        for command in self.unanswered_commands() {
            let reply = replies.next()?;
            outcome.replies.push(reply);

            // If the server refuses `MULTI`, it may still execute the following commands one by
            // one.
            let is_queued_or_discarded =
                is_transaction && (reply == b"+QUEUED\r\n" || reply.starts_with(b"-"));
            let was_executed = !is_temporary_refusal(reply) && !is_queued_or_discarded;
            outcome.had_effect |= was_executed && may_have_effect && !only_reads(command);
        }
        Some(outcome)
    }

    /// Returns those of the server's replies that the client gets.
    pub(crate) fn visible_replies(&mut self, outcome: &Outcome<'_>) -> Vec<u8> {
        let replies = outcome.replies.iter().copied();
        let visible = replies.filter(|reply| !self.takes_hidden_reply(reply));
        visible.flatten().copied().collect()
    }

    /// Delivers the replies to all unanswered commands.
    pub(crate) fn finish(mut self, replies: &[u8]) {
        self.answer_some(replies, self.commands, Flush::Now);
    }

    /// Ends a request that no server has answered.
    pub(crate) fn fail(self, error: &[u8]) {
        if self.is_publish() && is_for_socket_io(&self.message) {
            return self.answer(b":0\r\n");
        }

        match self.client_that_needs_a_close() {
            Some(outbox) => outbox.abort(),
            None => self.answer(error),
        }
    }

    /// Returns the client, if a failure must close its connection. redis-py would report a close
    /// during a watch as a conflict.
    fn client_that_needs_a_close(&self) -> Option<&Rc<Outbox>> {
        let is_watched = matches!(self.watch_step(), Some(WatchStep::Execute(Some(_))));
        self.client()
            .filter(|outbox| outbox.closes_on_failure() && !is_watched)
    }

    /// Returns the replies to repeated commands, with an error for each write that reports no
    /// change. Its first run may have made that change.
    #[cold]
    fn without_false_counts(&self, answers: &[u8]) -> Vec<u8> {
        let mut checked = Vec::new();
        let replies = Scanner::of_answers().messages(answers);
        for (reply, command) in replies.zip(self.unanswered_commands()) {
            let may_be_false = reply == b":0\r\n" && !only_reads(command);
            if may_be_false && let Some(outbox) = self.client_that_needs_a_close() {
                outbox.abort();
            }
            checked.extend_from_slice(if may_be_false { UNKNOWN_OUTCOME } else { reply });
        }
        checked
    }

    /// Answers a single sent command in place of the server, whose reply is then discarded.
    pub(crate) fn answer_early(&mut self, answer: &[u8]) {
        if let Some((outbox, number)) = self.reply_to.take() {
            outbox.answer(number, answer, 1, Flush::Now);
        }
    }

    /// Delivers the replies to the next commands.
    #[inline]
    pub(crate) fn answer_some(&mut self, answers: &[u8], commands: usize, flush: Flush) {
        let edited = match self.kind {
            RequestKind::Scan { server, .. } => server.tag_reply(answers),
            _ if self.may_have_run && self.may_write => Some(self.without_false_counts(answers)),
            _ => None,
        };
        let mut answers = edited.as_deref().unwrap_or(answers);

        match &self.kind {
            RequestKind::Query(reply) => {
                reply.get_or_init(|| answers.to_vec());
                answers = b"";
            }
            RequestKind::Watch(watch) => watch.confirm(),
            _ => {}
        }

        self.commands -= commands;
        self.answered += commands;
        if let Some((outbox, number)) = &mut self.reply_to {
            let flush = if self.commands > 0 {
                Flush::Later
            } else {
                flush
            };
            outbox.answer(*number, answers, commands, flush);
            *number += commands as u64;
        }
    }

    /// Whether both requests came from one read of the same client.
    #[inline]
    pub(crate) fn is_same_read(&self, other: &Self) -> bool {
        let clients = self.reply_to.as_ref().zip(other.reply_to.as_ref());
        self.received_at == other.received_at
            && clients.is_some_and(|((one, _), (other, _))| Rc::ptr_eq(one, other))
    }

    /// Gives every unanswered command the same reply.
    pub(crate) fn answer(self, answer: &[u8]) {
        let replies = answer.repeat(self.commands);
        self.finish(&replies);
    }

    /// Returns the unanswered remainder, for resending.
    pub(crate) fn rest(mut self) -> Self {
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

/// Whether a `PUBLISH` has a channel of Socket.IO's adapter, such as `socket.io#/chat#`. The adapter
/// never reads the reply, and an error would end its process.
fn is_for_socket_io(message: &[u8]) -> bool {
    let channel = CommandArguments::of(message).nth(1).unwrap_or_default();
    channel.ends_with(b"#") && channel.windows(2).any(|pair| pair == b"#/")
}
