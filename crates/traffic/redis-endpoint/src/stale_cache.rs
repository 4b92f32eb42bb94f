//! Cache of `GET` replies, served while no server is available so that users stay logged in. It is
//! opt-in, because it misses changes made from other hosts.

use crate::frame::{CommandArguments, Scanner, bulk};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Size of each of the cache's two halves. When the newer half is full, the older one is dropped.
const HALF_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Approximate overhead of one entry.
const ENTRY_BYTES: usize = 150;

/// Cached replies of one database.
pub(crate) struct StaleCache {
    lifetime: Duration,
    newer: CacheSegment,
    older: CacheSegment,
}

#[derive(Default)]
struct CacheSegment {
    answers: BTreeMap<Bytes, (Instant, Bytes)>,
    bytes: usize,
}

enum CacheEffect<'a> {
    Read(&'a [u8]),
    Written(&'a [u8], &'a [u8]),
    /// Changes only the key's expiry.
    Touched(&'a [u8]),
    /// Any other command; each of its arguments may be a key.
    Other(CommandArguments<'a>),
}

fn cache_effect(message: &[u8]) -> CacheEffect<'_> {
    let mut arguments = CommandArguments::of(message);
    let all = arguments.clone();
    let is = |name: Option<&[u8]>, known: &str| {
        name.is_some_and(|name| name.eq_ignore_ascii_case(known.as_bytes()))
    };
    let name = arguments.next();
    let key = arguments.next();
    let value = arguments.next();

    match (key, value) {
        (Some(key), None) if is(name, "GET") => CacheEffect::Read(key),
        (Some(key), Some(value)) if is(name, "SET") => CacheEffect::Written(key, value),
        (Some(key), Some(_)) if is(name, "EXPIRE") && arguments.next().is_none() => {
            CacheEffect::Touched(key)
        }
        _ => CacheEffect::Other(all),
    }
}

impl StaleCache {
    /// Creates a cache whose entries expire after `lifetime`.
    pub(crate) fn new(lifetime: Duration) -> Self {
        Self {
            lifetime,
            newer: CacheSegment::default(),
            older: CacheSegment::default(),
        }
    }

    pub(crate) fn set_lifetime(&mut self, lifetime: Duration) {
        self.lifetime = lifetime;
    }

    fn forget(&mut self, key: &[u8]) {
        for half in [&mut self.newer, &mut self.older] {
            if let Some((key, (_, answer))) = half.answers.remove_entry(key) {
                half.bytes -= key.len() + answer.len() + ENTRY_BYTES;
            }
        }
    }

    /// Invalidates the keys that a command may change. Each argument may be a key.
    fn forget_keys_of(&mut self, command: CommandArguments<'_>) {
        let name = command.clone().next().unwrap_or_default();
        if name.eq_ignore_ascii_case(b"FLUSHDB") {
            *self = Self::new(self.lifetime);
        }
        command.for_each(|word| self.forget(word));
    }

    fn remember(&mut self, key: &[u8], answer: Bytes) {
        self.forget(key);
        if self.newer.bytes > HALF_BYTES_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.bytes += key.len() + answer.len() + ENTRY_BYTES;
        self.newer
            .answers
            .insert(Bytes::copy_from_slice(key), (Instant::now(), answer));
    }

    /// Invalidates the keys of an outgoing command, so that a logout takes effect even if it never
    /// arrives. A `SET` counts only once it is confirmed, because until then the server has the old
    /// value.
    pub(crate) fn sent(&mut self, message: &[u8]) {
        if let CacheEffect::Other(words) = cache_effect(message) {
            self.forget_keys_of(words);
        }
    }

    /// Invalidates every key of a transaction or a batch.
    pub(crate) fn forget_all(&mut self, commands: &[u8]) {
        for command in Scanner::of_commands().messages(commands) {
            self.forget_keys_of(CommandArguments::of(command));
        }
    }

    /// Updates the cache from a server's reply.
    pub(crate) fn answered(&mut self, message: &[u8], answer: &[u8]) {
        match cache_effect(message) {
            CacheEffect::Read(key) if answer.starts_with(b"$") && !answer.starts_with(b"$-") => {
                self.remember(key, Bytes::copy_from_slice(answer));
            }
            CacheEffect::Written(key, value) if answer == b"+OK\r\n" => {
                self.remember(key, bulk(value).into());
            }
            CacheEffect::Touched(_) => {}
            CacheEffect::Read(key) | CacheEffect::Written(key, _) => self.forget(key),
            CacheEffect::Other(words) => self.forget_keys_of(words),
        }
    }

    /// Returns the cached reply to a command, if there is one.
    pub(crate) fn lookup(&self, message: &[u8]) -> Option<Bytes> {
        let known = |key: &[u8]| {
            let known = self
                .newer
                .answers
                .get(key)
                .or_else(|| self.older.answers.get(key));
            known
                .filter(|(at, _)| at.elapsed() < self.lifetime)
                .map(|(_, answer)| answer.clone())
        };

        match cache_effect(message) {
            CacheEffect::Read(key) => known(key),
            // The expiry stays unchanged. The next request after the outage extends it.
            CacheEffect::Touched(key) => known(key).map(|_| Bytes::from_static(b":1\r\n")),
            CacheEffect::Written(..) | CacheEffect::Other(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::command;

    fn encode(line: &str) -> Vec<u8> {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        command(words.into_iter())
    }

    fn memory(story: &[(&str, &str)]) -> StaleCache {
        let mut memory = StaleCache::new(Duration::from_mins(1));
        for (line, answer) in story {
            memory.sent(&encode(line));
            memory.answered(&encode(line), answer.as_bytes());
        }
        memory
    }

    fn recalled(memory: &StaleCache, line: &str) -> Option<String> {
        memory
            .lookup(&encode(line))
            .map(|answer| String::from_utf8(answer.to_vec()).unwrap())
    }

    #[test]
    fn cached_sessions_are_served() {
        let memory = memory(&[
            ("GET a", "$1\r\nx\r\n"),
            ("SET b yz EX 3600", "+OK\r\n"),
            ("GET c", "$-1\r\n"),
        ]);
        assert_eq!(recalled(&memory, "get a").as_deref(), Some("$1\r\nx\r\n"));
        assert_eq!(recalled(&memory, "GET b").as_deref(), Some("$2\r\nyz\r\n"));
        assert_eq!(
            recalled(&memory, "EXPIRE a 3600").as_deref(),
            Some(":1\r\n")
        );

        for unknown in [
            "GET c",
            "GET d",
            "EXPIRE c 3600",
            "SET a x EX 3600",
            "DEL a",
        ] {
            assert_eq!(recalled(&memory, unknown), None, "{unknown}");
        }

        let mut memory = memory;
        memory.sent(&encode("SET a new EX 3600")); // this write is never confirmed
        assert_eq!(recalled(&memory, "GET a").as_deref(), Some("$1\r\nx\r\n"));
    }

    #[test]
    fn a_logout_invalidates_the_entry_immediately() {
        let mut memory = memory(&[
            ("SET a x", "+OK\r\n"),
            ("SET b x", "+OK\r\n"),
            ("SET c x", "+OK\r\n"),
        ]);
        memory.sent(&encode("DEL a"));
        memory.sent(&encode("RENAME b d"));

        // The `GET` was sent before the `DEL`.
        memory.answered(&encode("GET a"), b"$1\r\nx\r\n");
        memory.answered(&encode("DEL a"), b":1\r\n");
        memory.sent(&encode("SET c y EX 5"));
        memory.answered(&encode("SET c y EX 5"), b"-OOM no room\r\n");
        for key in ["a", "b", "c"] {
            assert_eq!(recalled(&memory, &format!("GET {key}")), None, "{key}");
        }
        assert_eq!(memory.newer.bytes, 0);
    }

    #[test]
    fn a_transaction_invalidates_all_its_keys() {
        let mut memory = memory(&[
            ("SET a x", "+OK\r\n"),
            ("SET b x", "+OK\r\n"),
            ("SET c x", "+OK\r\n"),
        ]);
        memory.forget_all(&["MULTI", "SET a y", "DEL b", "EXEC"].map(encode).concat());
        assert_eq!(
            ["GET a", "GET b", "GET c"].map(|line| recalled(&memory, line).is_some()),
            [false, false, true]
        );
    }

    #[test]
    fn the_cache_size_is_bounded() {
        let mut memory = StaleCache::new(Duration::from_mins(1));
        let value = "x".repeat(1024 * 1024);
        for key in 0..200 {
            memory.answered(&encode(&format!("SET {key} {value}")), b"+OK\r\n");
        }
        assert!(memory.newer.bytes + memory.older.bytes <= 2 * (HALF_BYTES_MAX + 2 * value.len()));
        assert!(recalled(&memory, "GET 199").is_some() && recalled(&memory, "GET 1").is_none());
    }

    #[test]
    fn entries_expire() {
        let mut memory = StaleCache::new(Duration::ZERO);
        memory.answered(&encode("SET a x"), b"+OK\r\n");
        assert_eq!(recalled(&memory, "GET a"), None);
    }
}
