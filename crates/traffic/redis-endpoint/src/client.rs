//! Serves one client, usually a meeting server. A Redis failure closes its connection only if its
//! library needs that. A Node process without an error listener on its Redis client would exit, and
//! end all its meetings.
//!
//! The [`Dispatcher`] answers or forwards each command, and the [`Outbox`] returns the replies in
//! the order of the commands. A command that may switch the server connection is held until all
//! earlier ones are answered, so that it cannot overtake them.

use crate::commands::{CommandClass, classify};
use crate::dispatch::Dispatcher;
use crate::frame::{CommandArguments, RespError, Scanner, command, line};
use crate::listener::{ClientReadHalf, ClientWriteHalf};
use crate::outbox::Outbox;
use crate::request::Request;
use crate::server_connections::ServerConnections;
use bytes::{Buf, Bytes, BytesMut};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio_util::io::poll_read_buf;

/// Maximum unanswered commands per client. Reading resumes when some are answered.
const UNANSWERED_MAX: u64 = 10_000;
/// Bytes of unread replies at which the endpoint stops reading a client's commands.
const UNREAD_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a command. A session has a few kilobytes.
const COMMAND_BYTES_MAX: usize = 16 * 1024 * 1024;
const READ_BYTES: usize = 16 * 1024;
/// Batch size at which commands are forwarded without waiting for the rest of the read.
const BATCH_BYTES: usize = 16 * 1024;
/// A client that closes this long after its last command has given up. An earlier close only ends
/// the input, as in `echo PING | nc`.
const GIVE_UP_AFTER: Duration = Duration::from_millis(100);

/// Serves a client until it disconnects.
pub(crate) async fn serve(
    (from, to): (ClientReadHalf, ClientWriteHalf),
    servers: Rc<ServerConnections>,
    id: u64,
) {
    let outbox = Rc::new(Outbox::new(to));
    let mut client = Client {
        from,
        dispatcher: Dispatcher::new(servers, Rc::clone(&outbox), id),
        outbox,
        held: None,
        input: BytesMut::new(),
        scanner: Scanner::of_commands(),
        is_discarding: false,
        ended: false,
        last_received_at: Instant::now(),
        has_paused: false,
    };
    poll_fn(|cx| client.poll(cx)).await;
    client.outbox.close();
}

/// Commands at the start of the input buffer that can be forwarded as one batch.
struct CommandBatch {
    received_at: Instant,
    bytes: usize,
    commands: usize,
    may_write: bool,
}

struct Client {
    from: ClientReadHalf,
    dispatcher: Dispatcher,
    outbox: Rc<Outbox>,
    /// A command that waits for all earlier replies, or for a query about it. No other is read
    /// meanwhile.
    held: Option<(Bytes, CommandClass)>,
    input: BytesMut,
    /// Finds the end of the next command, and keeps its position between reads.
    scanner: Scanner,
    /// The input belongs to an oversized command, which is discarded and answered with an error.
    is_discarding: bool,
    /// No more commands will be read.
    ended: bool,
    last_received_at: Instant,
    /// Whether a read has found no data since the last command.
    has_paused: bool,
}

impl Client {
    /// Writes replies and reads commands. Ready when the connection must close.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            // This fails only if the client is disconnected. A full socket wakes the task later.
            if self.outbox.poll_write(cx).is_err() {
                return Poll::Ready(());
            }

            if self.retry_held_command() {
                continue;
            }

            // While no command is read, the outbox must also wake this task when the backlog
            // shrinks, so that the task can resume reading or end.
            let awaits_replies = self.ended || !self.may_read_commands();
            self.outbox.register_waker(cx.waker(), awaits_replies);

            // A client that has closed its side still gets its replies.
            if self.ended {
                let is_done =
                    self.outbox.unanswered_commands() == 0 && self.outbox.unwritten_bytes() == 0;
                return if is_done {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                };
            }

            if !self.may_read_commands() {
                return Poll::Pending;
            }

            if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
                self.input.reserve(READ_BYTES);
            }

            match poll_read_buf(Pin::new(&mut self.from), cx, &mut self.input) {
                Poll::Pending => {
                    self.has_paused = true;
                    return Poll::Pending;
                }
                Poll::Ready(Ok(0) | Err(_)) if self.has_given_up() => {
                    self.outbox.abort();
                    return Poll::Ready(());
                }
                // Close at once, or a waiting `BLPOP` would take an element for a client that has
                // left.
                Poll::Ready(Ok(0)) if self.dispatcher.has_sent_blocking_command => {
                    return Poll::Ready(());
                }
                Poll::Ready(Ok(0)) => self.ended = true,
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(_)) => self.process_input(),
            }
        }
    }

    /// Dispatches the held command if it need not wait any longer, and then those buffered behind
    /// it. Returns whether it did so, because there may then be replies to write.
    fn retry_held_command(&mut self) -> bool {
        let Some((message, class)) = self.held.take() else {
            return false;
        };

        self.dispatch_or_hold(message, class, Instant::now());
        if self.held.is_some() {
            return false;
        }

        self.process_input();
        true
    }

    /// Whether a client that has closed takes its waiting commands for failed. It may repeat them
    /// on a new connection, so they must not run.
    fn has_given_up(&self) -> bool {
        let has_waited = self.has_paused && self.last_received_at.elapsed() >= GIVE_UP_AFTER;
        self.dispatcher.session.closes_on_failure
            || (has_waited && self.dispatcher.server.is_unavailable())
    }

    fn may_read_commands(&self) -> bool {
        self.outbox.unanswered_commands() < UNANSWERED_MAX
            && self.outbox.unwritten_bytes() < UNREAD_BYTES_MAX
            && self.held.is_none()
    }

    /// Processes all buffered commands. One read may slightly exceed the limit of unanswered
    /// commands.
    fn process_input(&mut self) {
        self.last_received_at = Instant::now();
        self.has_paused = false;
        let mut batch = CommandBatch {
            received_at: self.last_received_at,
            bytes: 0,
            commands: 0,
            may_write: false,
        };

        while !self.ended && self.held.is_none() {
            match self.process_next_command(&mut batch) {
                Ok(true) => {}
                Ok(false) => break,
                Err(RespError(problem)) => {
                    self.submit_batch(&mut batch);
                    self.dispatcher
                        .reject(&format!("Protocol error: {problem}"));
                    self.ended = true;
                }
            }
        }
        self.submit_batch(&mut batch);
    }

    /// Processes the next command. Returns false if it is incomplete.
    ///
    /// A repeatable command only extends `batch`, and stays in the input until the batch is
    /// submitted. Any other command submits the batch first, which keeps the order.
    fn process_next_command(&mut self, batch: &mut CommandBatch) -> Result<bool, RespError> {
        let rest = &self.input[batch.bytes..];

        // Libraries send arrays, which begin with `*`. Any other command is a line of words. The
        // first byte counts only at the start of a command, and not within one that is partly
        // scanned or discarded.
        let is_inline = !self.is_discarding
            && self.scanner.is_new()
            && rest.first().is_some_and(|first| *first != b'*');
        if is_inline {
            self.submit_batch(batch);
            let Some(message) = self.next_line()? else {
                return Ok(false);
            };
            let class = classify(CommandArguments::of(&message));
            self.dispatch_or_hold(message, class, batch.received_at);
            return Ok(true);
        }

        let Some(length) = self.scanner.scan(rest)? else {
            // An oversized command is discarded as it arrives, and rejected at its end.
            if self.is_discarding || rest.len() > COMMAND_BYTES_MAX {
                self.submit_batch(batch);
                self.is_discarding = true;
                self.input.advance(self.scanner.take_scanned_length());
            }
            return Ok(false);
        };

        let was_discarded = std::mem::take(&mut self.is_discarding);
        if was_discarded || length > COMMAND_BYTES_MAX {
            self.submit_batch(batch);
            self.input.advance(length);
            self.dispatcher.reject("twinsite: the command is too large");
            return Ok(true);
        }

        // A batch may be resent after a disconnect, so it has only repeatable commands. It also
        // bypasses the dispatcher, which must see each command of a transaction or of subscriber
        // mode.
        let class = classify(CommandArguments::of(&rest[..length]));
        let is_repeatable = matches!(class, CommandClass::Read | CommandClass::Repeatable);
        if is_repeatable && self.dispatcher.forwards_directly() {
            batch.may_write |= class != CommandClass::Read;
            batch.bytes += length;
            batch.commands += 1;

            // The stale cache inspects single commands, which rules out batches.
            if self.dispatcher.server.has_stale_cache() || batch.bytes >= BATCH_BYTES {
                self.submit_batch(batch);
            }
        } else {
            self.submit_batch(batch);
            let message = self.input.split_to(length).freeze();
            self.dispatch_or_hold(message, class, batch.received_at);
        }

        Ok(true)
    }

    /// Forwards the collected batch.
    fn submit_batch(&mut self, batch: &mut CommandBatch) {
        let commands = std::mem::take(&mut batch.commands);
        if commands > 0 {
            let message = self
                .input
                .split_to(std::mem::take(&mut batch.bytes))
                .freeze();
            self.dispatcher.dedicate_for_library();
            let mut request = Request::read(message, commands, batch.received_at, &self.outbox);
            request.may_write = std::mem::take(&mut batch.may_write);
            self.dispatcher.server.submit(request);
        }
    }

    /// Takes an inline command from the input, as written by users and simple health checks.
    ///
    /// Returns the command encoded as an array; `None` if its line is incomplete. An empty line
    /// gives an empty array, which gets no reply. After an error, no more commands are read.
    fn next_line(&mut self) -> Result<Option<Bytes>, RespError> {
        let Some(end) = self.input.iter().position(|byte| *byte == b'\n') else {
            // Without a line end, `line` only checks the length limit, which bounds the buffer.
            return line(&self.input).map(|_| None);
        };

        let text = self.input.split_to(end + 1);

        // Redis would join quoted words, so the split at spaces below would change the command.
        if text.contains(&b'"') || text.contains(&b'\'') {
            return Err(RespError(
                "quotes in inline commands are not supported; send an array",
            ));
        }

        let words: Vec<_> = text[..]
            .split(u8::is_ascii_whitespace)
            .filter(|word| !word.is_empty())
            .collect();

        // Reject cross-protocol requests from a browser, as Redis does.
        let is_http = words.first().is_some_and(|word| {
            word.eq_ignore_ascii_case(b"POST") || word.eq_ignore_ascii_case(b"Host:")
        });
        if is_http {
            tracing::warn!(
                "connection closed: it sent HTTP, possibly a cross-protocol attack through a \
                 browser"
            );
            return Err(RespError("this is not HTTP"));
        }

        Ok(Some(command(words.into_iter()).into()))
    }

    /// Handles one command that is not part of a batch.
    fn dispatch_or_hold(&mut self, message: Bytes, class: CommandClass, received_at: Instant) {
        let needs_server = !matches!(
            class,
            CommandClass::Local(_) | CommandClass::Subscribe(_) | CommandClass::Unsubscribe(_)
        );
        if needs_server {
            self.dispatcher.dedicate_for_library();
        }

        let class = self.dispatcher.resolve(&message, class, received_at);
        if self.dispatcher.must_wait(class) {
            self.held = Some((message, class));
        } else {
            self.dispatcher.take(message, class, received_at);
            self.ended = self.dispatcher.session.must_close;
        }
    }
}
