//! Finds message boundaries in versions 2 and 3 of the Redis protocol
//! (<https://redis.io/docs/latest/develop/reference/protocol-spec/>).
//!
//! Messages are forwarded unchanged, so this proxy and the server must agree on the boundaries.
//! Numbers must be written as Redis writes them, and lines must end in CR LF.
//!
//! A *value* is a string whose header line states its length, such as a bulk string. An *aggregate*
//! is an array, set, map, push or list of attributes.

/// Maximum length of a number, status, error or inline command (as in Redis).
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of elements in an array (as in Redis).
const ELEMENTS_MAX: u64 = 1024 * 1024;
/// Maximum length of a single value (the Redis default).
const VALUE_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// A version of the protocol. Commands are the same in both; version 3 has more types of replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

impl Protocol {
    /// A missing value.
    pub(crate) const fn null(self) -> &'static [u8] {
        if matches!(self, Self::Resp2) {
            b"$-1\r\n"
        } else {
            b"_\r\n"
        }
    }

    /// First byte of a published message or a subscription's confirmation.
    pub(crate) const fn push(self) -> u8 {
        if matches!(self, Self::Resp2) {
            b'*'
        } else {
            b'>'
        }
    }

    /// The header of a map.
    pub(crate) fn map(self, entries: usize) -> String {
        if self == Self::Resp2 {
            format!("*{}\r\n", 2 * entries)
        } else {
            format!("%{entries}\r\n")
        }
    }
}

/// A protocol violation. The rest of the stream cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RespError(pub(crate) &'static str);

/// Finds the end of one message in incrementally arriving bytes, reading each byte once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scanner {
    /// Offset up to which the message is parsed.
    at: usize,
    /// Remaining bytes of the current value, including its line end.
    value_bytes_left: u64,
    /// Number of elements, at any depth, whose first line is still to come. The message itself is
    /// the first element.
    elements_left: u64,
    /// The sender, which determines the allowed message types.
    of: Sender,
}

/// The side that sends the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sender {
    /// A client, which sends only arrays of values.
    Client,
    /// A server, which may send any type.
    Server,
}

impl Scanner {
    /// Creates a scanner for a client's commands.
    pub(crate) fn of_commands() -> Self {
        Self {
            at: 0,
            value_bytes_left: 0,
            elements_left: 1,
            of: Sender::Client,
        }
    }

    /// Creates a scanner for a server's replies.
    pub(crate) fn of_answers() -> Self {
        Self {
            at: 0,
            value_bytes_left: 0,
            elements_left: 1,
            of: Sender::Server,
        }
    }

    /// Continues scanning. Once the message is complete, returns its length and resets for the next
    /// one. Returns `None` while more bytes are needed.
    ///
    /// `bytes` must begin at the message's start, or after the part that `take_scanned_length` has
    /// released. Nesting needs no stack, because an aggregate only adds its entries to the
    /// remaining elements.
    pub(crate) fn scan(&mut self, bytes: &[u8]) -> Result<Option<usize>, RespError> {
        loop {
            // A value may contain any bytes, so it is skipped by the length that its header stated.
            let skipped = self.value_bytes_left.min((bytes.len() - self.at) as u64);
            self.at += skipped as usize;
            self.value_bytes_left -= skipped;
            if self.value_bytes_left > 0 {
                return Ok(None);
            }

            // A value that has just ended must end in CR LF. With `at` below 2, the CR cannot be
            // checked: the caller has dropped it while discarding an oversized message.
            if skipped > 0 && self.at >= 2 && !bytes[..self.at].ends_with(b"\r\n") {
                return Err(RespError("a value does not end where it should"));
            }
            if self.elements_left == 0 {
                let end = self.at;
                self.at = 0;
                self.elements_left = 1;
                return Ok(Some(end));
            }

            let rest = &bytes[self.at..];
            let Some(kind) = rest.first() else {
                return Ok(None);
            };

            // A client may send only one array (`*`) of values (`$`).
            let length = match kind {
                b'$' if self.of == Sender::Server || !self.is_new() => self.value_header(rest)?,
                b'*' if self.of == Sender::Server || self.is_new() => {
                    self.aggregate_header(rest, 1, 0)?
                }
                _ if self.of == Sender::Client => {
                    return Err(RespError("expected an array of values"));
                }
                // These types take one line: status, error, integer, null, double, boolean, big
                // number.
                b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {
                    line(rest)?.map(|line| line.len() + 2)
                }
                // A verbatim string and a bulk error state their length.
                b'=' | b'!' => self.value_header(rest)?,
                // A set or a push has one element for each entry, and a map (`%`) has two.
                b'~' | b'>' => self.aggregate_header(rest, 1, 0)?,
                b'%' => self.aggregate_header(rest, 2, 0)?,
                // Attributes belong to the value that follows them.
                b'|' => self.aggregate_header(rest, 2, 1)?,
                _ => return Err(RespError("expected a value")),
            };
            let Some(length) = length else {
                return Ok(None);
            };
            self.at += length;
            self.elements_left -= 1;
        }
    }

    /// Parses the header line of a value and returns that line's length.
    fn value_header(&mut self, rest: &[u8]) -> Result<Option<usize>, RespError> {
        let Some((number, length)) = number(rest, VALUE_BYTES_MAX, "invalid bulk length")? else {
            return Ok(None);
        };
        match number {
            Some(bytes) => self.value_bytes_left = bytes + 2,
            None if self.of == Sender::Client => return Err(RespError("invalid bulk length")),
            None => {}
        }
        Ok(Some(length))
    }

    /// Parses the header line of an array, set or map, and returns that line's length. Each entry
    /// has `per_entry` elements, and `trailing` more follow them.
    fn aggregate_header(
        &mut self,
        rest: &[u8],
        per_entry: u64,
        trailing: u64,
    ) -> Result<Option<usize>, RespError> {
        let Some((number, length)) = number(rest, ELEMENTS_MAX, "invalid multibulk length")? else {
            return Ok(None);
        };
        self.elements_left = self
            .elements_left
            .saturating_add(per_entry * number.unwrap_or(0) + trailing);
        Ok(Some(length))
    }

    /// Splits `bytes` into messages, up to the first incomplete or invalid message.
    pub(crate) fn messages(mut self, mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let length = self.scan(bytes).ok()??;
            bytes.split_off(..length)
        })
    }

    /// Whether the scanner is at the start of a message.
    pub(crate) fn is_new(&self) -> bool {
        (self.at, self.value_bytes_left, self.elements_left) == (0, 0, 1)
    }

    /// Returns the number of parsed bytes, which the caller must then drop from its buffer.
    pub(crate) fn take_scanned_length(&mut self) -> usize {
        std::mem::take(&mut self.at)
    }
}

/// Returns the next line without its CR LF, or `None` if it is incomplete.
pub(crate) fn line(bytes: &[u8]) -> Result<Option<&[u8]>, RespError> {
    let searched = &bytes[..bytes.len().min(LINE_BYTES_MAX)];
    match searched.iter().position(|byte| *byte == b'\n') {
        Some(end) => match searched[..end].strip_suffix(b"\r") {
            Some(line) if !line.contains(&b'\r') => Ok(Some(line)),
            _ => Err(RespError("a line does not end in CR LF")),
        },
        None if searched.len() == LINE_BYTES_MAX => Err(RespError("a line is too long")),
        None => Ok(None),
    }
}

/// Parses the number after a line's first byte (`None` for -1), and returns it with the line's
/// length. Returns `None` if the line is incomplete.
fn number(
    line: &[u8],
    max: u64,
    problem: &'static str,
) -> Result<Option<(Option<u64>, usize)>, RespError> {
    const DIGITS_MAX: usize = 10;

    let mut number = 0;
    let mut end = 1;
    while let Some(digit @ b'0'..=b'9') = line.get(end) {
        // Redis writes no leading zeros.
        if end > DIGITS_MAX || (end == 2 && number == 0) {
            return Err(RespError(problem));
        }
        number = 10 * number + u64::from(digit - b'0');
        end += 1;
    }

    match &line[end.min(line.len())..] {
        [b'\r', b'\n', ..] if end > 1 && number <= max => Ok(Some((Some(number), end + 2))),
        [] => Ok(None),
        [b'\r'] if end > 1 => Ok(None),
        rest if end == 1 && rest.starts_with(b"-1\r\n") => Ok(Some((None, 5))),
        rest if end == 1 && b"-1\r\n".starts_with(rest) => Ok(None),
        _ => Err(RespError(problem)),
    }
}

/// The arguments of a command that a [`Scanner`] has found to be complete.
#[derive(Debug, Clone)]
pub(crate) struct CommandArguments<'a>(&'a [u8]);

impl<'a> CommandArguments<'a> {
    pub(crate) fn of(command: &'a [u8]) -> Self {
        let first = number(command, ELEMENTS_MAX, "").ok().flatten();
        Self(
            first
                .and_then(|(_, length)| command.get(length..))
                .unwrap_or_default(),
        )
    }

    /// Returns the values of a sequence without an array header.
    pub(crate) const fn of_values(values: &'a [u8]) -> Self {
        Self(values)
    }
}

impl<'a> Iterator for CommandArguments<'a> {
    type Item = &'a [u8];
    fn next(&mut self) -> Option<&'a [u8]> {
        let (bytes, length) = number(self.0, VALUE_BYTES_MAX, "").ok()??;
        let end = length + bytes? as usize;
        let value = self.0.get(length..end)?;
        self.0 = self.0.get(end + 2..).unwrap_or_default();
        Some(value)
    }
}

/// Encodes one value.
pub(crate) fn bulk(value: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat()
}

/// Encodes a command as an array of values.
pub(crate) fn command<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut command = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        command.extend(bulk(word));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans both byte by byte and in one piece, and checks that the results agree.
    fn ends(bytes: &[u8]) -> Result<Option<usize>, RespError> {
        ends_of(Scanner::of_answers(), bytes)
    }

    fn ends_of(new: Scanner, bytes: &[u8]) -> Result<Option<usize>, RespError> {
        let whole = new.clone().scan(bytes);
        let mut scanner = new;
        let pieces = (0..=bytes.len())
            .map(|end| scanner.scan(&bytes[..end]))
            .find(|found| *found != Ok(None));
        assert_eq!(
            pieces.unwrap_or(Ok(None)),
            whole,
            "{:?}",
            bytes.escape_ascii().to_string()
        );
        whole
    }

    #[test]
    fn finds_the_end_of_every_kind_of_message() {
        for whole in [
            &b"+OK\r\n"[..],
            b"-ERR no\r\n",
            b":12\r\n",
            b"$-1\r\n",
            b"$0\r\n\r\n",
            b"$3\r\na\r\n\r\n",
            b"*0\r\n",
            b"*-1\r\n",
            b"*2\r\n$1\r\na\r\n*2\r\n:1\r\n*0\r\n",
            b"_\r\n",
            b"%2\r\n+a\r\n,1.5\r\n#t\r\n~1\r\n(123\r\n",
            b">2\r\n=5\r\ntxt:a\r\n!3\r\nERR\r\n",
            b"|1\r\n+ttl\r\n:3\r\n$1\r\na\r\n",
        ] {
            assert_eq!(ends(whole), Ok(Some(whole.len())));
            let and_more = [whole, b"+next"].concat();
            assert_eq!(ends(&and_more), Ok(Some(whole.len())));
        }

        for begun in [&b""[..], b"$3\r\nab", b"*1\r\n", b"+OK\r"] {
            assert_eq!(ends(begun), Ok(None));
        }
    }

    #[test]
    fn rejects_input_that_a_server_might_parse_differently() {
        for bad in [
            &b"\r\n"[..],
            b"x\r\n",
            b"+OK\n",
            b"$+3\r\nabc\r\n",
            b"$03\r\nabc\r\n",
            b"$-2\r\n",
            b"$ 3\r\n",
            b"$3\rabc\r\n",
            b"$\r\n",
            b"*1048577\r\n",
            b"$536870913\r\n",
            b"$99999999999999999999\r\n",
        ] {
            assert!(ends(bad).is_err(), "{}", bad.escape_ascii());
        }

        assert!(
            Scanner::of_answers()
                .scan(&vec![b'+'; LINE_BYTES_MAX])
                .is_err()
        );
    }

    #[test]
    fn a_command_is_an_array_of_values() {
        let words = [&b"SET"[..], b"k\r\n", b""];
        let message = command(words.into_iter());
        assert_eq!(
            ends_of(Scanner::of_commands(), &message),
            Ok(Some(message.len()))
        );
        assert_eq!(CommandArguments::of(&message).collect::<Vec<_>>(), words);

        for bad in [
            &b"*1\r\n:1\r\n"[..],
            b"+OK\r\n",
            b"*1\r\n$-1\r\n",
            b"*1\r\n*0\r\n",
            b"%0\r\n",
            b"*1\r\n_\r\n",
        ] {
            assert!(
                ends_of(Scanner::of_commands(), bad).is_err(),
                "{}",
                bad.escape_ascii()
            );
        }

        for empty in [&b"*0\r\n"[..], b"*-1\r\n"] {
            assert_eq!(
                ends_of(Scanner::of_commands(), empty),
                Ok(Some(empty.len()))
            );
            assert_eq!(CommandArguments::of(empty).next(), None);
        }
    }
}
