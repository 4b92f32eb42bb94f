//! A connection to one server for published messages. It always uses protocol version 2.

use crate::frame::{CommandArguments, Scanner};
use crate::handshake::{HandshakeOptions, handshake};
use crate::outbox::ANSWER_BYTES_MAX;
use crate::request::ServerTag;
use crate::subscriptions::ChannelKind;
use bytes::{Buf, BytesMut};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::time::timeout;
use tokio_util::io::poll_read_buf;
use twinsite_rooms::{RedisServer, RedisStream, StoreDownReason};

const READ_BYTES: usize = 16 * 1024;
/// The beginning of each channel that the endpoint has for itself. No client gets such a message.
const MARKER_PREFIX: &str = "__twinsite__:marker:";

/// Returns a new channel for *markers*: messages that show how far the replication has come.
pub(crate) fn marker_channel() -> String {
    format!("{MARKER_PREFIX}{:032x}", fastrand::u128(..))
}

pub(crate) fn is_marker_channel(channel: &[u8]) -> bool {
    channel.starts_with(MARKER_PREFIX.as_bytes())
}

/// A cancelled call loses no data.
pub(crate) struct Link {
    /// The process that has accepted the connection.
    pub(crate) process: ServerTag,
    stream: RedisStream,
    out: BytesMut,
    input: BytesMut,
    scanner: Scanner,
}

impl Link {
    pub(crate) async fn open(
        server: &RedisServer,
        response_timeout: Duration,
    ) -> Result<Self, StoreDownReason> {
        let mut stream = server.connect().await?;
        let greeting = handshake(&mut stream, server, HandshakeOptions::default());
        let greeting = timeout(response_timeout, greeting).await;
        let greeting = greeting.map_err(|_| StoreDownReason::ResponseTimeout)??;

        Ok(Self {
            process: greeting.process,
            stream,
            out: BytesMut::new(),
            input: BytesMut::new(),
            scanner: Scanner::of_answers(),
        })
    }

    /// Queues commands for the next transfer.
    pub(crate) fn send(&mut self, commands: &[u8]) {
        self.out.extend_from_slice(commands);
    }

    /// Returns the next reply that has arrived completely.
    pub(crate) fn buffered_reply(&mut self) -> Result<Option<BytesMut>, StoreDownReason> {
        match self.scanner.scan(&self.input) {
            Ok(Some(length)) => Ok(Some(self.input.split_to(length))),
            Ok(None) if self.input.len() <= ANSWER_BYTES_MAX => Ok(None),
            _ => Err(StoreDownReason::Protocol),
        }
    }

    pub(crate) async fn reply(&mut self) -> Result<BytesMut, StoreDownReason> {
        loop {
            if let Some(reply) = self.buffered_reply()? {
                return Ok(reply);
            }
            self.transfer(true).await?;
        }
    }

    /// Writes the queued commands. Completes after a read, or when the connection fails.
    pub(crate) async fn transfer(&mut self, may_read: bool) -> Result<(), StoreDownReason> {
        let transferred = poll_fn(|cx| {
            if let Poll::Ready(written) = self.poll_write(cx) {
                written?;
            }
            if !may_read {
                return Poll::Pending;
            }

            self.input.reserve(READ_BYTES);
            poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.input)
        });

        match transferred.await {
            Ok(1..) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                Err(StoreDownReason::ResponseTimeout)
            }
            _ => Err(StoreDownReason::Closed),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.out))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.out.advance(written),
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

/// A reply on a subscribed connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ServerReply<'a> {
    Message {
        kind: ChannelKind,
        /// The subscribed channel or pattern.
        name: &'a [u8],
        channel: &'a [u8],
    },
    /// The confirmation of this channel's subscription.
    Subscribed(&'a [u8]),
    /// The reply to a `PING` with this number. An unreadable number becomes zero.
    Pong(u64),
    Error,
    Other,
}

/// Classifies one complete reply.
pub(crate) fn parse(reply: &[u8]) -> ServerReply<'_> {
    let pong = |text: &[u8]| {
        let number = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
        ServerReply::Pong(number.unwrap_or(0))
    };
    let message = |kind, name, channel| ServerReply::Message {
        kind,
        name,
        channel,
    };

    match reply.first() {
        Some(b'-') => ServerReply::Error,
        // Without a subscription, `PING` returns only its argument.
        Some(b'$') => {
            let text = CommandArguments::of_values(reply).next();
            pong(text.unwrap_or_default())
        }
        _ => {
            let mut words = CommandArguments::of(reply);
            match (words.next().unwrap_or_default(), words.next()) {
                (b"message", Some(name)) => message(ChannelKind::Channel, name, name),
                (b"smessage", Some(name)) => message(ChannelKind::Shard, name, name),
                (b"pmessage", Some(name)) => {
                    message(ChannelKind::Pattern, name, words.next().unwrap_or_default())
                }
                (b"subscribe", Some(name)) => ServerReply::Subscribed(name),
                (b"pong", Some(number)) => pong(number),
                _ => ServerReply::Other,
            }
        }
    }
}
