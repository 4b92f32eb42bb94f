//! Claims a private block of loopback addresses, so that concurrent runs do not collide.

use crate::layout::BLOCKS;
use std::fs::File;
use std::io::{BufRead, BufReader};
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
    "all {} blocks of loopback addresses are in use by other demos or drills; end one of them \
     first",
    BLOCKS.count()
)]
pub struct NoFreeBlockError;

impl LoopbackBlock {
    /// Claims a free block by binding an abstract socket. Only one socket can have the name, and
    /// the kernel frees it when the socket closes.
    pub fn claim() -> Result<Self, NoFreeBlockError> {
        BLOCKS
            .into_iter()
            .find_map(Self::claim_number)
            .ok_or(NoFreeBlockError)
    }

    fn claim_number(number: u8) -> Option<Self> {
        let address = SocketAddr::from_abstract_name(format!("twinsite/demo/{number}")).ok()?;
        let claim = UnixListener::bind_addr(&address).ok()?;
        // The processes of a killed run outlive its claim for a moment.
        (!has_listener(number)).then_some(Self {
            number,
            _claim: claim,
        })
    }

    /// The block's number: `P` of `127.P.0.0/16`.
    pub fn number(&self) -> u8 {
        self.number
    }
}

/// Whether any process listens at an address of a block.
fn has_listener(block: u8) -> bool {
    const LISTEN: &str = "0A";

    let Ok(table) = File::open("/proc/thread-self/net/tcp") else {
        return false;
    };

    // The kernel lists the listeners first.
    let mut listeners = BufReader::new(table).lines().skip(1).map_while(|line| {
        let line = line.ok()?;
        let [_, local, _, LISTEN, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        u32::from_str_radix(local.split(':').next()?, 16).ok()
    });
    listeners.any(|address| address.to_ne_bytes().starts_with(&[127, block]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn a_block_with_a_leftover_listener_is_not_claimed() {
        let block = LoopbackBlock::claim().unwrap();
        let number = block.number();
        let _leftover = std::net::TcpListener::bind(format!("127.{number}.1.1:0")).unwrap();
        drop(block);
        assert!(LoopbackBlock::claim_number(number).is_none());
    }

    #[test]
    fn a_block_is_claimed_once_and_given_back() {
        let first = LoopbackBlock::claim().unwrap();
        let second = LoopbackBlock::claim().unwrap();
        assert_ne!(first.number(), second.number());
        assert!(LoopbackBlock::claim_number(second.number()).is_none());

        // Other runs would take a low number as soon as it is free.
        let number = BLOCKS
            .rev()
            .find_map(LoopbackBlock::claim_number)
            .unwrap()
            .number();
        // A child of another test has a copy of the socket until it executes its program.
        let dropped = Instant::now();
        while LoopbackBlock::claim_number(number).is_none() {
            assert!(
                dropped.elapsed() < Duration::from_secs(30),
                "the block stays claimed"
            );
            std::thread::yield_now();
        }
    }
}
