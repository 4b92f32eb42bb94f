//! A blocking command, which can continue at another server, if the former has ended it.
//! The continued command keeps its
//! deadline, because clients give up a connection that outlasts the deadline. It also keeps its
//! position in each stream.

use crate::frame::{CommandArguments, command};
use bytes::BytesMut;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The shortest timeout of a continued command. A server may round a shorter timeout to zero, which
/// means no limit.
const CONTINUED_TIMEOUT_MIN: Duration = Duration::from_millis(10);

/// The positions of a blocking command's arguments, where the command's name is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockingSyntax {
    /// A command such as `BLPOP`, whose timeout is in seconds.
    Pop { timeout_at: usize },
    /// `XREAD` or `XREADGROUP`, whose timeout is in milliseconds. The keys precede as many ids.
    StreamRead { timeout_at: usize, keys_at: usize },
    /// Only the server knows the command.
    Unknown,
}

/// The positions of a stream's key and of its id `$`, which means the present end of the stream.
struct StreamEnd {
    key_at: usize,
    id_at: usize,
}

pub(crate) struct BlockingCommand {
    words: Vec<Vec<u8>>,
    syntax: BlockingSyntax,
    /// `None` if the command has no limit, or if the limit is unknown or invalid.
    timeout: Option<Duration>,
    first_sent_at: Option<Instant>,
    /// The streams whose last id the server has yet to tell.
    lookups: VecDeque<StreamEnd>,
}

impl BlockingCommand {
    pub(crate) fn new(message: &[u8], syntax: BlockingSyntax) -> Self {
        let words: Vec<_> = CommandArguments::of(message).map(<[u8]>::to_vec).collect();
        let number_at = |at: usize| str::from_utf8(words.get(at)?).ok()?.parse::<f64>().ok();
        let (seconds, lookups) = match syntax {
            BlockingSyntax::Pop { timeout_at } => (number_at(timeout_at), VecDeque::new()),
            BlockingSyntax::StreamRead {
                timeout_at,
                keys_at,
            } => (
                number_at(timeout_at).map(|millis| millis / 1_000.0),
                stream_ends(&words, keys_at),
            ),
            BlockingSyntax::Unknown => (None, VecDeque::new()),
        };

        let timeout = seconds
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
            .filter(|timeout| !timeout.is_zero());
        Self {
            words,
            syntax,
            timeout,
            first_sent_at: None,
            lookups,
        }
    }

    /// Returns for how long the command may wait at a server.
    pub(crate) fn longest_wait(&self) -> Duration {
        self.timeout.unwrap_or(Duration::MAX)
    }

    /// Appends the command to `out`, after a lookup of each stream's end. At the next server, `$`
    /// would mean a later end, and the client would miss the entries in between.
    pub(crate) fn encode(&mut self, now: Instant, out: &mut BytesMut) {
        match self.first_sent_at {
            Some(first_sent_at) => self.shorten_timeout(now - first_sent_at),
            None => self.first_sent_at = Some(now),
        }

        for stream in &self.lookups {
            let key = &self.words[stream.key_at];
            let lookup: [&[u8]; 6] = [b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1"];
            out.extend_from_slice(&command(lookup.into_iter()));
        }
        out.extend_from_slice(&command(self.words.iter().map(Vec::as_slice)));
    }

    fn shorten_timeout(&mut self, waited: Duration) {
        let Some(timeout) = self.timeout else {
            return;
        };

        let left = timeout.saturating_sub(waited).max(CONTINUED_TIMEOUT_MIN);
        match self.syntax {
            BlockingSyntax::Pop { timeout_at } => {
                self.words[timeout_at] = format!("{:.3}", left.as_secs_f64()).into();
            }
            BlockingSyntax::StreamRead { timeout_at, .. } => {
                self.words[timeout_at] = left.as_millis().to_string().into();
            }
            BlockingSyntax::Unknown => {}
        }
    }

    /// Whether the next reply belongs to a lookup.
    pub(crate) fn awaits_lookup(&self) -> bool {
        !self.lookups.is_empty()
    }

    /// Replaces the next `$` with the id in a lookup's reply. After an error, the `$` stays.
    pub(crate) fn finish_lookup(&mut self, reply: &[u8]) {
        if let Some(stream) = self.lookups.pop_front()
            && let Some(id) = last_id(reply)
        {
            self.words[stream.id_at] = id.to_vec();
        }
    }
}

fn stream_ends(words: &[Vec<u8>], keys_at: usize) -> VecDeque<StreamEnd> {
    let streams = words.len().saturating_sub(keys_at) / 2;
    (keys_at..keys_at + streams)
        .map(|key_at| StreamEnd {
            key_at,
            id_at: key_at + streams,
        })
        .filter(|stream| words[stream.id_at] == b"$")
        .collect()
}

/// Returns the id of the only entry in a reply to `XREVRANGE`, or the lowest id for an empty
/// stream.
pub(crate) fn last_id(reply: &[u8]) -> Option<&[u8]> {
    if reply == b"*0\r\n" {
        return Some(b"0-0");
    }
    let entry = reply.strip_prefix(b"*1\r\n")?;
    CommandArguments::of(entry).next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{CommandClass, classify};

    /// Returns the command as the second server gets it, a second after the first server.
    fn continued(line: &str, lookup_replies: &[&str]) -> String {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let message = command(words.into_iter());
        let CommandClass::Blocking(syntax) = classify(CommandArguments::of(&message)) else {
            panic!("{line} does not block");
        };

        let mut blocking = BlockingCommand::new(&message, syntax);
        let start = Instant::now();
        let mut out = BytesMut::new();
        blocking.encode(start, &mut out);
        assert!(out.split().ends_with(&message));
        for reply in lookup_replies {
            blocking.finish_lookup(reply.as_bytes());
        }

        blocking.encode(start + Duration::from_secs(1), &mut out);
        let words: Vec<_> = CommandArguments::of(&out)
            .map(String::from_utf8_lossy)
            .collect();
        words.join(" ")
    }

    #[test]
    fn a_continued_command_keeps_its_deadline() {
        for (line, expected) in [
            ("BLPOP a b 1.5", "BLPOP a b 0.500"),
            ("BZMPOP 3 1 a MIN", "BZMPOP 2.000 1 a MIN"),
            ("BRPOP a 1", "BRPOP a 0.010"),
            ("BRPOP a 0", "BRPOP a 0"),
            ("BRPOP a -1", "BRPOP a -1"),
            (
                "XREAD COUNT 9 block 1250 STREAMS a 0",
                "XREAD COUNT 9 block 250 STREAMS a 0",
            ),
            (
                "XREADGROUP GROUP streams block BLOCK 5000 STREAMS a >",
                "XREADGROUP GROUP streams block BLOCK 4000 STREAMS a >",
            ),
        ] {
            assert_eq!(continued(line, &[]), expected);
        }
    }

    #[test]
    fn a_continued_read_keeps_its_position_in_each_stream() {
        let replies = ["*0\r\n", "*1\r\n*2\r\n$3\r\n7-1\r\n*0\r\n", "-NOPERM\r\n"];
        assert_eq!(
            continued("XREAD BLOCK 0 STREAMS $ b c d 5 $ $ $", &replies),
            "XREAD BLOCK 0 STREAMS $ b c d 5 0-0 7-1 $"
        );
    }
}
