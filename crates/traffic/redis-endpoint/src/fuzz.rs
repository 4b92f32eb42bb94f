//! Fuzz tests: any input parses the same in pieces as whole. A forwarded command is encoded as
//! Redis encodes it, so that a server reads the same command.

use crate::blocking::{BlockingCommand, last_id};
use crate::commands::{CommandClass, classify};
use crate::frame::{CommandArguments, RespError, Scanner, command};
use crate::handshake::ClientIdentity;
use crate::request::ServerTag;
use bytes::BytesMut;
use std::time::Instant;

/// Returns the ends of all messages, revealing `step` more bytes for each scan.
fn ends(mut scanner: Scanner, bytes: &[u8], step: usize) -> (Vec<usize>, Result<(), RespError>) {
    let mut ends = Vec::new();
    let mut begin = 0;
    for seen in (0..bytes.len()).step_by(step).chain([bytes.len()]) {
        loop {
            match scanner.scan(&bytes[begin..seen]) {
                Ok(Some(length)) => {
                    begin += length;
                    ends.push(begin);
                }
                Ok(None) => break,
                Err(malformed) => return (ends, Err(malformed)),
            }
        }
    }
    (ends, Ok(()))
}

/// Checks the reader of a client's commands, which arrive in pieces of `step` bytes.
pub fn check_commands(bytes: &[u8], step: usize) {
    let (all, _) = ends(Scanner::of_commands(), bytes, usize::MAX);
    assert_eq!(all, ends(Scanner::of_commands(), bytes, step).0);
    let mut begin = 0;
    for end in all {
        let message = &bytes[begin..end];
        begin = end;
        let words: Vec<_> = CommandArguments::of(message).collect();
        if !words.is_empty() {
            assert_eq!(command(words.iter().copied()), message);
            ServerTag::default().untag_command(message, 1);
            if let CommandClass::Blocking(syntax) = classify(CommandArguments::of(message)) {
                let mut blocking = BlockingCommand::new(message, syntax);
                let mut out = BytesMut::new();
                blocking.encode(Instant::now(), &mut out);
                assert!(out.ends_with(message));
                blocking.encode(Instant::now(), &mut out);
            }
        }
    }
}

/// Checks the reader of a server's replies, which arrive in pieces of `step` bytes.
pub fn check_replies(bytes: &[u8], step: usize) {
    let whole = ends(Scanner::of_answers(), bytes, usize::MAX);
    assert_eq!(&whole.0, &ends(Scanner::of_answers(), bytes, step).0);
    for (begin, end) in [0].iter().chain(&whole.0).zip(&whole.0) {
        let reply = &bytes[*begin..*end];
        crate::link::parse(reply);
        ClientIdentity::parse(reply);
        last_id(reply);
        ServerTag::default().tag_reply(reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use twinsite_fuzz::{config, mutated};

    fn commands() -> Vec<Vec<u8>> {
        let commands: [&[&[u8]]; 7] = [
            &[b"BLPOP", b"jobs", b"1.5"],
            &[b"XREAD", b"BLOCK", b"10", b"STREAMS", b"a", b"$"],
            &[b"SET", b"sess:a", b"{\"cookie\":{}}", b"EX", b"3600"],
            &[b"GET", b"sess:a"],
            &[b"EXPIRE", b"sess:a", b"3600"],
            &[b"SCAN", b"0", b"MATCH", b"sess:*", b"COUNT", b"100"],
            &[b"HELLO", b"3", b"AUTH", b"u", b"p"],
        ];
        let mut corpus: Vec<_> = commands
            .iter()
            .map(|words| command(words.iter().copied()))
            .collect();
        corpus.push(corpus.concat());
        corpus.push(b"*0\r\n*-1\r\nPING\r\n".to_vec());
        corpus
    }

    fn answers() -> Vec<Vec<u8>> {
        let answers: [&[u8]; 11] = [
            b"=18\r\ntxt:id=5 addr=a:1\n\r\n",
            b"*1\r\n*2\r\n$3\r\n7-1\r\n*0\r\n",
            b"%2\r\n+a\r\n,1.5\r\n_\r\n~1\r\n=5\r\ntxt:a\r\n",
            b"|1\r\n+a\r\n#t\r\n>1\r\n(1\r\n",
            b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nb\r\n*2\r\n$4\r\npong\r\n$1\r\n7\r\n",
            b"+OK\r\n",
            b"-READONLY You can't write against a read only replica.\r\n",
            b":12\r\n",
            b"$5\r\nhello\r\n$-1\r\n",
            b"*2\r\n$1\r\n0\r\n*1\r\n$6\r\nsess:a\r\n",
            b"*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n",
        ];
        answers.iter().map(|answer| answer.to_vec()).collect()
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn fuzz_commands(bytes in mutated(commands()), step in 1_usize..40) {
            check_commands(&bytes, step);
        }

        #[test]
        fn fuzz_answers(bytes in mutated(answers()), step in 1_usize..40) {
            check_replies(&bytes, step);
        }
    }
}
