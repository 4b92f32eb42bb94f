//! The replies to one client, in the order of its commands.
//!
//! Replies can be ready out of order, because the endpoint answers some commands itself while
//! earlier ones still wait for a server. So each command gets a sequence number.

use crate::listener::ClientWriteHalf;
use bytes::{Buf, BytesMut};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use tokio::io::AsyncWrite;
use tokio_util::either::Either;

/// Replies are held back for the rest of their batch until they reach this many bytes.
const FLUSH_BYTES: usize = 64 * 1024;
/// Bytes of unread replies beyond which a client is disconnected. It is twice the largest reply.
const UNREAD_BYTES_MAX: usize = 2 * ANSWER_BYTES_MAX;
/// Maximum size of a reply. A session has a few kilobytes.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// When the outbox writes replies to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flush {
    Now,
    /// With the rest of their batch, to save writes. The caller must follow with `Now`, or with
    /// [`Outbox::flush`].
    Later,
}

/// Delivers the replies to one client in the order of its commands, regardless of their order of
/// arrival.
#[derive(Default)]
pub(crate) struct Outbox(RefCell<Inner>);

#[derive(Default)]
struct Inner {
    /// Sequence number of the next command.
    next: u64,
    /// Sequence number of the oldest unanswered command.
    oldest: u64,
    /// Replies that arrived out of order, each with the number of commands that it covers.
    early: BTreeMap<u64, (Box<[u8]>, usize)>,
    early_bytes: usize,
    /// Write half of the connection, until the client disconnects.
    to: Option<ClientWriteHalf>,
    /// Bytes that the client has not accepted yet.
    out: BytesMut,
    /// The client's task, which writes the bytes that could not be written immediately.
    task: Option<Waker>,
    /// Whether the task is waiting for replies to drain.
    awaits_replies: bool,
    /// Whether the client has disconnected.
    has_left: bool,
    /// Whether the client's library needs a closed connection to recover from a server's failure.
    closes_on_failure: bool,
    /// Whether the connection was closed for that reason.
    is_aborted: bool,
}

impl Inner {
    /// Writes as much as the client accepts now. A disconnect is detected on the next read.
    fn write(&self, answers: &[u8]) -> usize {
        let written = match &self.to {
            Some(Either::Left(to)) => to.try_write(answers),
            Some(Either::Right(to)) => to.try_write(answers),
            None => Ok(0),
        };
        written.unwrap_or(0)
    }

    fn flush(&mut self) {
        let written = self.write(&self.out);
        self.out.advance(written);
        self.wake();
    }

    /// Drops the write half and all replies. The woken task finds that half gone, and closes the
    /// connection.
    fn disconnect(&mut self) {
        let task = self.task.take();
        *self = Self {
            has_left: true,
            is_aborted: self.is_aborted,
            ..Self::default()
        };
        if let Some(task) = task {
            task.wake();
        }
    }

    /// Moves the early replies that are now next in order to `out`.
    #[inline]
    fn release_early_replies(&mut self) {
        while let Some((early, commands)) = self.early.remove(&self.oldest) {
            self.early_bytes -= early.len();
            self.out.extend_from_slice(&early);
            self.oldest += commands as u64;
        }
    }

    fn wake(&mut self) {
        if (self.awaits_replies || !self.out.is_empty())
            && let Some(task) = self.task.take()
        {
            task.wake();
        }
    }
}

impl Outbox {
    pub(crate) fn new(to: ClientWriteHalf) -> Self {
        Self(RefCell::new(Inner {
            to: Some(to),
            ..Inner::default()
        }))
    }

    /// Assigns sequence numbers to new commands and returns the first.
    pub(crate) fn reserve_places(&self, commands: usize) -> u64 {
        let mut inner = self.0.borrow_mut();
        let first = inner.next;
        inner.next += commands as u64;
        first
    }

    /// Adds the encoded replies to `commands` consecutive commands. `number` is the first one's
    /// sequence number from `reserve_places`. Each number must be answered exactly once.
    pub(crate) fn answer(&self, number: u64, answers: &[u8], commands: usize, flush: Flush) {
        let mut inner = self.0.borrow_mut();
        let inner = &mut *inner;
        if inner.has_left {
            return;
        }

        // A client that does not read is disconnected. Pausing the shared server connection instead
        // would stall all other clients.
        if inner.out.len() + inner.early_bytes + answers.len() > UNREAD_BYTES_MAX {
            tracing::warn!(
                "connection closed: its unread replies exceed {} MiB; let it send fewer \
                 commands at a time",
                UNREAD_BYTES_MAX >> 20
            );

            inner.disconnect();
            return;
        }

        // These replies must wait for those of earlier commands.
        if number != inner.oldest {
            inner.early_bytes += answers.len();
            inner.early.insert(number, (answers.into(), commands));

            // An earlier call with `Flush::Later` may have left replies in `out`. The batch ends
            // here, so they must not wait any longer.
            if flush == Flush::Now {
                inner.flush();
            }
            return;
        }

        inner.oldest += commands as u64;
        // Usually these are the only replies, so they can be written without a copy.
        let writes_directly = inner.out.is_empty() && inner.early.is_empty() && flush == Flush::Now;
        let written = if writes_directly {
            inner.write(answers)
        } else {
            0
        };
        inner.out.extend_from_slice(&answers[written..]);

        inner.release_early_replies();

        // After a direct write, the client's task sends any rest. Otherwise one write serves the
        // whole batch, unless too much has collected.
        if writes_directly {
            inner.wake();
        } else if flush == Flush::Now || inner.out.len() >= FLUSH_BYTES {
            inner.flush();
        }
    }

    /// Writes the buffered replies, because no more will follow soon.
    pub(crate) fn flush(&self) {
        self.0.borrow_mut().flush();
    }

    pub(crate) fn unanswered_commands(&self) -> u64 {
        let inner = self.0.borrow();
        inner.next - inner.oldest
    }

    /// Returns the number of bytes that the client has not accepted.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.0.borrow().out.len()
    }

    /// Writes the buffered bytes, and wakes the task when the client accepts more. Fails if the
    /// client is gone.
    pub(crate) fn poll_write(&self, cx: &mut Context<'_>) -> Result<(), ()> {
        let mut inner = self.0.borrow_mut();
        let Inner {
            to: Some(to), out, ..
        } = &mut *inner
        else {
            return Err(());
        };

        while !out.is_empty() {
            match Pin::new(&mut *to).poll_write(cx, out) {
                Poll::Ready(Ok(written)) if written > 0 => out.advance(written),
                Poll::Ready(_) => return Err(()),
                Poll::Pending => break,
            }
        }

        if out.is_empty() && out.try_reclaim(16 * FLUSH_BYTES) {
            *out = BytesMut::new(); // an idle client keeps no large buffer
        }
        Ok(())
    }

    /// Registers the client's task. It is woken when there is data to write and, if
    /// `awaits_replies`, when the backlog shrinks.
    pub(crate) fn register_waker(&self, task: &Waker, awaits_replies: bool) {
        let mut inner = self.0.borrow_mut();
        inner.awaits_replies = awaits_replies;
        if inner
            .task
            .as_ref()
            .is_none_or(|known| !known.will_wake(task))
        {
            inner.task = Some(task.clone());
        }
    }

    pub(crate) fn set_closes_on_failure(&self, closes_on_failure: bool) {
        self.0.borrow_mut().closes_on_failure = closes_on_failure;
    }

    pub(crate) fn closes_on_failure(&self) -> bool {
        self.0.borrow().closes_on_failure
    }

    /// Fails all unanswered commands by closing the connection.
    pub(crate) fn abort(&self) {
        let mut inner = self.0.borrow_mut();
        inner.flush();
        inner.is_aborted = true;
        inner.disconnect();
    }

    #[inline]
    pub(crate) fn is_aborted(&self) -> bool {
        self.0.borrow().is_aborted
    }

    /// Marks the client as disconnected. Later replies are discarded.
    pub(crate) fn close(&self) {
        self.0.borrow_mut().disconnect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_go_out_in_the_order_of_the_commands() {
        let outbox = Outbox::default();
        let numbers: Vec<_> = (0..4).map(|_| outbox.reserve_places(1)).collect();
        let taken = || String::from_utf8(outbox.0.borrow_mut().out.split().to_vec()).unwrap();
        outbox.answer(numbers[2], b"c", 1, Flush::Now);
        outbox.answer(numbers[1], b"b", 1, Flush::Now);
        assert_eq!((taken().as_str(), outbox.unanswered_commands()), ("", 4));

        outbox.answer(numbers[0], b"a", 1, Flush::Now);
        assert_eq!((taken().as_str(), outbox.unanswered_commands()), ("abc", 1));
        outbox.answer(numbers[3], b"d", 1, Flush::Now);
        assert_eq!(
            (
                taken().as_str(),
                outbox.unanswered_commands(),
                outbox.unwritten_bytes()
            ),
            ("d", 0, 0)
        );
    }

    #[test]
    fn replies_to_a_disconnected_client_are_discarded() {
        let outbox = Outbox::default();
        let numbers: Vec<_> = (0..3).map(|_| outbox.reserve_places(1)).collect();
        outbox.answer(numbers[1], b"b", 1, Flush::Now);
        outbox.close();
        outbox.answer(numbers[2], b"c", 1, Flush::Now);
        outbox.answer(numbers[0], b"a", 1, Flush::Later);
        let inner = outbox.0.borrow();
        assert_eq!((inner.out.len(), inner.early.len()), (0, 0));
    }

    #[test]
    fn a_client_that_reads_nothing_is_disconnected_at_the_limit() {
        let reply = vec![0; UNREAD_BYTES_MAX / 2];
        for unanswered in [0, 1] {
            let outbox = Outbox::default();
            outbox.reserve_places(unanswered);
            for (reply, has_left) in [
                (&reply[..], false),
                (&reply[..], false),
                (&reply[..1], true),
            ] {
                outbox.answer(outbox.reserve_places(1), reply, 1, Flush::Now);
                assert_eq!(outbox.0.borrow().has_left, has_left);
            }
        }
    }
}
