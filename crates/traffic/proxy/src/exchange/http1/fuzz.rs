//! Differential fuzzing of damaged responses against hyper's client.
//!
//! A response that is accepted here must mean the same to hyper. Any disagreement about where a
//! response ends would allow response smuggling.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a failed check ends the test"
)]

use super::framing::{BodyItem, Framing};
use super::head;
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

type ParsedResponse = (StatusCode, HeaderMap, Vec<u8>);

/// Parses with this crate; `None` if the response is rejected or truncated.
fn ours(sent: &[u8]) -> Option<ParsedResponse> {
    let mut read = Bytes::copy_from_slice(sent);
    let head = loop {
        let (length, head) = head::read(&read, false, 64 * 1024).ok()??;
        drop(read.split_to(length));
        let status = head.response.status();
        if status == StatusCode::SWITCHING_PROTOCOLS || !status.is_informational() {
            break head;
        }
    };

    let mut framing: Framing = head.framing;
    let mut body: Vec<u8> = Vec::new();
    loop {
        match framing.next(&mut read).ok()? {
            BodyItem::Data(data) => body.extend_from_slice(&data),
            BodyItem::Trailers(_) => {}
            BodyItem::End => break,
            BodyItem::More => framing.cut_off().ok()?,
        }
    }
    let (parts, ()) = head.response.into_parts();
    Some((parts.status, parts.headers, body))
}

/// Parses with hyper's client.
async fn theirs(sent: &[u8]) -> Option<ParsedResponse> {
    let (here, mut there) = tokio::io::duplex(64 * 1024);
    let (mut sender, connection) = http1::Builder::new()
        .max_headers(head::HEADERS_MAX)
        .handshake(TokioIo::new(here))
        .await
        .ok()?;
    let talk = async {
        let answered = sender.send_request(Request::new(Empty::<Bytes>::new()));
        let server = async {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(there.read_u8().await.ok()?);
            }
            there.write_all(sent).await.ok()?;
            there.shutdown().await.ok()
        };

        let (answered, _sent) = tokio::join!(answered, server);
        let (parts, body) = answered.ok()?.into_parts();
        Some((
            parts.status,
            parts.headers,
            body.collect().await.ok()?.to_bytes().to_vec(),
        ))
    };
    let (read, _ended) = tokio::join!(talk, connection);
    read
}

/// Checks the reader of responses on one input.
pub fn check_response(sent: &[u8]) {
    let Some((status, headers, body)) = ours(sent) else {
        return;
    };
    if status == StatusCode::SWITCHING_PROTOCOLS {
        return;
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let Some((their_status, their_headers, their_body)) = runtime.block_on(theirs(sent)) else {
        panic!("hyper refuses {:?}", String::from_utf8_lossy(sent))
    };

    assert_eq!((status, body), (their_status, their_body));
    for (name, value) in &headers {
        assert!(
            their_headers
                .get_all(name)
                .iter()
                .any(|theirs| theirs == value),
            "{name}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ANSWERS: [&str; 6] = [
        "HTTP/1.1 200 OK\r\n\
         Content-Length: 5\r\n\
         Set-Cookie: a=1\r\n\
         Connection: keep-alive\r\n\
         \r\n\
         hello",
        "HTTP/1.1 200 OK\r\n\
         Transfer-Encoding: chunked\r\n\
         \r\n\
         5;a=b\r\n\
         hello\r\n\
         c\r\n and more of\r\n\
         0\r\n\
         X-Sum: 7\r\n\
         \r\n",
        "HTTP/1.0 404 Not Found\r\nServer: old\r\n\r\nnothing here",
        "HTTP/1.1 103 Early Hints\r\n\
         Link: </a>\r\n\
         \r\n\
         HTTP/1.1 204 No Content\r\n\
         ETag: \"x\"\r\n\
         \r\n",
        "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n",
        "HTTP/1.1 500 Oh\r\n\
         Content-Length: 2\r\n\
         Content-Length: 2\r\n\
         Keep-Alive: timeout=5\r\n\
         Connection: close\r\n\
         \r\n\
         no",
    ];

    proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        #[test]
        fn fuzz_answers(
            sent in
                twinsite_fuzz::mutated(ANSWERS.map(|answer| answer.as_bytes().to_vec()).into()),
        ) {
            check_response(&sent);
        }
    }

    /// By default, hyper accepts only 100 headers.
    #[test]
    fn both_readers_accept_the_largest_number_of_headers() {
        let headers = "A: 1\r\n".repeat(head::HEADERS_MAX);
        let response = format!("HTTP/1.1 200 OK\r\n{headers}\r\n");

        assert!(ours(response.as_bytes()).is_some());
        check_response(response.as_bytes());
    }

    #[test]
    fn the_examples_are_read() {
        for answer in ANSWERS {
            assert!(ours(answer.as_bytes()).is_some(), "{answer}");
        }
    }
}
