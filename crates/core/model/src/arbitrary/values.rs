//! Arbitrary values that commands and states contain.

use crate::ids::{NodeId, Token};
use crate::time::WallTime;
use proptest::collection::vec;
use proptest::prelude::*;

pub(super) fn text() -> impl Strategy<Value = String> {
    "\\PC{0,12}"
}

pub(super) fn texts() -> impl Strategy<Value = Vec<String>> {
    vec(text(), 0..3)
}

pub(super) fn wall() -> impl Strategy<Value = WallTime> {
    any::<u64>().prop_map(WallTime)
}

pub(super) fn node() -> impl Strategy<Value = NodeId> {
    any::<u64>().prop_map(NodeId)
}

pub(super) fn token() -> impl Strategy<Value = Token> {
    any::<(u64, u64)>().prop_map(|(generation, epoch)| Token::new(generation, epoch))
}
