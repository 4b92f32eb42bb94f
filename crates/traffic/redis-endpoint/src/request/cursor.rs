//! The cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! A cursor is valid only at the server process that returned it. Another process orders its keys
//! differently, so the iteration would skip some. The endpoint therefore adds a *tag* of the process
//! to each cursor. An iteration with another tag begins again, because Redis may return a key twice.
//!
//! A tagged cursor has 53 bits, which JavaScript's numbers hold exactly: a set bit, the tag, and
//! the server's own cursor.

use crate::frame::{CommandArguments, bulk, command};

const SERVER_BITS: u32 = 36;
const SERVER_MASK: u64 = (1 << SERVER_BITS) - 1;
/// The bit above the tag.
const MARK_BIT: u32 = SERVER_BITS + u16::BITS;
/// The beginning of a reply, before its cursor.
const REPLY_START: &[u8] = b"*2\r\n";

/// Tells server processes apart. It is the same at all endpoints.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ServerTag(u16);

impl ServerTag {
    /// Returns the tag for a text that only one server has.
    pub(crate) fn of(text: &[u8]) -> Self {
        let mix = |hash: u16, byte: &u8| hash.wrapping_mul(257).wrapping_add(u16::from(*byte));
        Self(text.iter().fold(0, mix))
    }

    /// Returns the bits that it adds to a cursor.
    fn bits(self) -> u64 {
        (1 << MARK_BIT) | (u64::from(self.0) << SERVER_BITS)
    }

    /// Returns a client's command for this server. `cursor_at` is the position of its cursor.
    pub(crate) fn untag_command(self, message: &[u8], cursor_at: usize) -> Vec<u8> {
        let mut words: Vec<_> = CommandArguments::of(message).collect();
        let cursor = words.get(cursor_at).copied().and_then(number);
        let Some(tagged) = cursor.filter(|cursor| cursor >> MARK_BIT == 1) else {
            return message.to_vec();
        };

        let is_own = tagged & !SERVER_MASK == self.bits();
        let cursor = if is_own { tagged & SERVER_MASK } else { 0 }.to_string();
        words[cursor_at] = cursor.as_bytes();
        command(words.into_iter())
    }

    /// Returns this server's reply with a tagged cursor; `None` if the reply needs no change.
    pub(crate) fn tag_reply(self, reply: &[u8]) -> Option<Vec<u8>> {
        let values = reply.strip_prefix(REPLY_START)?;
        let text = CommandArguments::of_values(values).next()?;
        let keys = values.strip_prefix(bulk(text).as_slice())?;

        // Zero ends the iteration.
        let cursor = number(text).filter(|cursor| (1..=SERVER_MASK).contains(cursor))?;
        let tagged = (self.bits() | cursor).to_string();
        Some([REPLY_START, &bulk(tagged.as_bytes()), keys].concat())
    }
}

fn number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(cursor: &[u8]) -> Vec<u8> {
        command([&b"HSCAN"[..], b"key", cursor].into_iter())
    }

    fn reply(cursor: &[u8]) -> Vec<u8> {
        [REPLY_START, &bulk(cursor), b"*1\r\n$1\r\na\r\n"].concat()
    }

    #[test]
    fn a_cursor_continues_only_at_its_own_server() {
        let [own, other] = [ServerTag(u16::MAX), ServerTag(0)];
        let tagged = own.tag_reply(&reply(b"17")).unwrap();
        let mut values = CommandArguments::of_values(&tagged[REPLY_START.len()..]);
        let cursor = values.next().unwrap();

        assert_eq!(tagged, reply(cursor));
        assert!(number(cursor).unwrap() < 1 << f64::MANTISSA_DIGITS);
        assert_eq!(own.untag_command(&scan(cursor), 2), scan(b"17"));
        assert_eq!(other.untag_command(&scan(cursor), 2), scan(b"0"));
    }

    #[test]
    fn other_cursors_and_replies_pass_unchanged() {
        let tag = ServerTag::of(b"server");
        for cursor in [&b"0"[..], b"17", b"x", b"18446744073709551615"] {
            assert_eq!(tag.untag_command(&scan(cursor), 2), scan(cursor));
        }

        let too_large = (SERVER_MASK + 1).to_string();
        let error = b"-ERR invalid cursor\r\n".to_vec();
        for unchanged in [reply(b"0"), reply(too_large.as_bytes()), error] {
            assert_eq!(tag.tag_reply(&unchanged), None);
        }
    }
}
