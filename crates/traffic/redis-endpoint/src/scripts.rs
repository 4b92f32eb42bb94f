//! The Lua scripts that clients have sent. A client expects them to last as long as its connection,
//! and Redis does not replicate them. So each new server gets them before any other command.

use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

const SCRIPTS_MAX: usize = 4_096;
const BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct Scripts {
    texts: RefCell<BTreeSet<Bytes>>,
    bytes: Cell<usize>,
    /// Whether a connection has loaded them, and none was lost since.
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

    pub(crate) fn all(&self) -> Vec<Bytes> {
        self.texts.borrow().iter().cloned().collect()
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
