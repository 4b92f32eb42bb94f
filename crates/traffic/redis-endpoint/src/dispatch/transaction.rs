//! Transactions. The endpoint collects the commands after `MULTI`, and forwards them as one block
//! at `EXEC`. So a transaction is atomic on a shared connection, and survives a change of server
//! before its `EXEC`.

use bytes::{Bytes, BytesMut};

/// Maximum size of a transaction.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The commands since `MULTI`.
pub(crate) struct Transaction {
    block: BytesMut,
    commands: u32,
    /// Whether a command was rejected, so that `EXEC` must fail.
    is_aborted: bool,
}

impl Transaction {
    pub(crate) fn new() -> Self {
        Self {
            block: BytesMut::from(&b"*1\r\n$5\r\nMULTI\r\n"[..]),
            commands: 1,
            is_aborted: false,
        }
    }

    /// Adds a command, and returns its reply.
    pub(crate) fn queue(&mut self, command: &[u8]) -> &'static [u8] {
        if self.block.len() + command.len() > BYTES_MAX {
            self.abort();
            return b"-ERR twinsite: the transaction is too large\r\n";
        }
        self.block.extend_from_slice(command);
        self.commands += 1;
        b"+QUEUED\r\n"
    }

    pub(crate) fn abort(&mut self) {
        self.is_aborted = true;
    }

    /// Returns the block from `MULTI` to `EXEC`, and the number of replies before that of `EXEC`.
    /// `None` if it is aborted.
    pub(crate) fn finish(mut self) -> Option<(Bytes, u32)> {
        self.block.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
        (!self.is_aborted).then(|| (self.block.freeze(), self.commands))
    }
}
