//! The Lua scripts that clients have sent. A client expects them to last as long as its connection,
//! and Redis does not replicate them. So each new server gets them before any other command.
//!
//! One connection loads them, and ends with a *marker*: an empty script that no other load has. All
//! other connections only ask the server whether it has that marker.

use crate::frame::{CommandArguments, Scanner, command};
use bytes::{Bytes, BytesMut};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::time::timeout;
use twinsite_rooms::{DEAD_PEER_TIMEOUT, RedisStream, StoreDownReason};

const SCRIPTS_MAX: usize = 4_096;
const BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct Scripts {
    texts: RefCell<BTreeSet<Bytes>>,
    bytes: Cell<usize>,
    /// The digest of the last load's marker, and the number of scripts in that load.
    marker: RefCell<Option<(Vec<u8>, usize)>>,
    /// Held by the connection that loads.
    loading: Mutex<()>,
    /// Whether a connection has found them loaded, and none was lost since.
    pub(crate) are_loaded: Cell<bool>,
    /// Number of the times that a loaded server was lost.
    losses: Cell<u64>,
}

impl Scripts {
    /// Remembers a script. Returns false if there is no room for it.
    pub(crate) fn remember(&self, text: &[u8]) -> bool {
        let mut texts = self.texts.borrow_mut();
        if texts.contains(text) {
            return true;
        }

        let has_room = texts.len() < SCRIPTS_MAX && self.bytes.get() + text.len() <= BYTES_MAX;
        if has_room {
            self.bytes.update(|bytes| bytes + text.len());
            texts.insert(Bytes::copy_from_slice(text));
        }
        has_room
    }

    /// Returns when the server of a new connection has all scripts. That may take as long as the
    /// load makes progress.
    pub(crate) async fn provide(&self, stream: &mut RedisStream) -> Result<(), StoreDownReason> {
        while !self.are_at(stream).await? {
            if let Ok(_turn) = self.loading.try_lock() {
                return self.load(stream).await;
            }

            // The other connection may fail, or lead to another server.
            drop(self.loading.lock().await);
        }
        Ok(())
    }

    /// Whether the server has all scripts.
    async fn are_at(&self, stream: &mut RedisStream) -> Result<bool, StoreDownReason> {
        loop {
            let count = self.texts.borrow().len();
            if count == 0 {
                return Ok(true);
            }
            let marker = self.marker.borrow().clone();
            let Some((digest, _)) = marker.as_ref().filter(|(_, loaded)| *loaded == count) else {
                return Ok(false);
            };

            let question = command([&b"SCRIPT"[..], b"EXISTS", digest].into_iter());
            if last_reply(stream, &question, 1).await? == b"*1\r\n:1\r\n"[..] {
                return Ok(true);
            }

            // Another connection may have finished its load during the question.
            if *self.marker.borrow() == marker {
                return Ok(false);
            }
        }
    }

    /// An error reply is ignored. The client that sent an invalid script has got the same error.
    async fn load(&self, stream: &mut RedisStream) -> Result<(), StoreDownReason> {
        let load = |text: &[u8]| command([&b"SCRIPT"[..], b"LOAD", text].into_iter());
        let count = self.texts.borrow().len();
        let mut commands: Vec<u8> = self.texts.borrow().iter().flat_map(|it| load(it)).collect();
        let marker = format!("return -- twinsite {:032x}", fastrand::u128(..));
        commands.extend(load(marker.as_bytes()));

        let reply = last_reply(stream, &commands, count + 1).await?;
        let digest = CommandArguments::of_values(&reply).next();
        let digest = digest.filter(|_| reply.starts_with(b"$"));
        self.marker.replace(digest.map(|it| (it.to_vec(), count)));
        Ok(())
    }

    pub(crate) fn record_loss(&self) {
        let were_loaded = self.are_loaded.replace(false);
        if were_loaded {
            self.losses.update(|losses| losses + 1);
        }
    }

    pub(crate) fn losses(&self) -> u64 {
        self.losses.get()
    }
}

/// Sends `count` commands, and returns the last reply. Only a standstill ends it early.
async fn last_reply(
    stream: &mut RedisStream,
    mut commands: &[u8],
    count: usize,
) -> Result<BytesMut, StoreDownReason> {
    while !commands.is_empty() {
        let written = progress(stream.write(commands)).await?;
        commands = &commands[written..];
    }
    progress(async { stream.flush().await.map(|()| 1) }).await?;

    let mut input = BytesMut::new();
    let mut scanner = Scanner::of_answers();
    let mut reply = BytesMut::new();
    for _ in 0..count {
        let end = loop {
            match scanner.scan(&input) {
                Ok(Some(end)) => break end,
                Ok(None) => progress(stream.read_buf(&mut input)).await?,
                Err(_) => return Err(StoreDownReason::Protocol),
            };
        };

        reply = input.split_to(end);
        if reply.starts_with(b"-BUSY ") || reply.starts_with(b"-LOADING ") {
            return Err(StoreDownReason::Refusing);
        }
    }
    Ok(reply)
}

/// Returns the number of bytes of a read or a write, unless the connection is closed or stands
/// still.
async fn progress(
    transfer: impl Future<Output = std::io::Result<usize>>,
) -> Result<usize, StoreDownReason> {
    match timeout(DEAD_PEER_TIMEOUT, transfer).await {
        Ok(Ok(bytes @ 1..)) => Ok(bytes),
        Ok(_) => Err(StoreDownReason::Closed),
        Err(_) => Err(StoreDownReason::ResponseTimeout),
    }
}
