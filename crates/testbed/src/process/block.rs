//! Claims a private block of loopback addresses, so that concurrent runs do not collide.

use crate::layout::BLOCKS;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

/// A claimed block. The kernel releases it when this value is dropped or the process exits.
#[derive(Debug)]
pub struct LoopbackBlock {
    number: u8,
    _claim: UnixListener,
}

/// Every block is taken.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "all {} blocks of loopback addresses are in use by other demos or drills; end one of them first",
    BLOCKS.count()
)]
pub struct NoFreeBlockError;

impl LoopbackBlock {
    /// Claims a free block by binding an abstract socket. Only one socket can have the name, and the kernel
    /// frees it when the socket closes.
    pub fn claim() -> Result<Self, NoFreeBlockError> {
        BLOCKS.into_iter().find_map(Self::claim_number).ok_or(NoFreeBlockError)
    }

    fn claim_number(number: u8) -> Option<Self> {
        let address = SocketAddr::from_abstract_name(format!("twinsite/demo/{number}")).ok()?;
        let claim = UnixListener::bind_addr(&address).ok()?;
        Some(Self { number, _claim: claim })
    }

    /// The block's number: `P` of `127.P.0.0/16`.
    pub fn number(&self) -> u8 {
        self.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn a_block_is_claimed_once_and_given_back() {
        let first = LoopbackBlock::claim().unwrap();
        let second = LoopbackBlock::claim().unwrap();
        assert_ne!(first.number(), second.number());
        assert!(LoopbackBlock::claim_number(second.number()).is_none());

        // Other runs would take a low number as soon as it is free.
        let number = BLOCKS.rev().find_map(LoopbackBlock::claim_number).unwrap().number();
        // A child of another test has a copy of the socket until it executes its program.
        let dropped = Instant::now();
        while LoopbackBlock::claim_number(number).is_none() {
            assert!(dropped.elapsed() < Duration::from_secs(30), "the block stays claimed");
            std::thread::yield_now();
        }
    }
}
