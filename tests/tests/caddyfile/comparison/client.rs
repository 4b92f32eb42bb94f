//! Sends a request of the comparison exactly as it is written.

use super::fixture::{Fields, MARK, read_head};
use crate::caddyfile::service::dechunk;
use std::io::{self, BufReader, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::Duration;
use twinsite_lab::layout::HTTP_PORT;

/// A request in the form `METHOD [:PORT]/TARGET | Header: value | ...`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Case<'a>(pub(super) &'a str);

impl<'a> Case<'a> {
    /// Returns the requests in the comments of a file.
    pub(super) fn all_in(text: &'a str) -> impl Iterator<Item = Self> {
        text.lines()
            .filter_map(|line| line.strip_prefix("#> "))
            .map(Self)
    }

    /// Returns the status, headers and body of the response.
    pub(super) fn send(self, to: IpAddr) -> io::Result<Fields> {
        let mut parts = self.0.split(" | ");
        let (method, target) = parts.next().unwrap().split_once(' ').unwrap();
        let (port, target) = target.split_at(target.find('/').unwrap());
        let mut headers: Vec<_> = parts.map(str::to_owned).collect();
        let defaults = [
            format!("Host: example.org{port}"),
            "Connection: close".to_owned(),
            format!("{MARK}: 1"),
        ];

        for default in defaults {
            if !headers
                .iter()
                .any(|header| header.split(':').next() == default.split(':').next())
            {
                headers.push(default);
            }
        }

        let length = headers
            .iter()
            .find_map(|header| header.strip_prefix("Content-Length: ")?.parse().ok());
        let request = format!(
            "{method} {target} HTTP/1.1\r\n{}\r\n\r\n{}",
            headers.join("\r\n"),
            "x".repeat(length.unwrap_or(0))
        );
        let mut stream = TcpStream::connect((
            to,
            port.trim_start_matches(':').parse().unwrap_or(HTTP_PORT),
        ))?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        stream.write_all(request.as_bytes())?;
        read_response(BufReader::new(stream))
    }
}

fn read_response(mut reader: BufReader<TcpStream>) -> io::Result<Fields> {
    let (line, mut fields) = read_head(&mut reader)?;
    let status = &line[9..12];
    let mut body = Vec::new();
    if status != "101" {
        // A server that has not read the request's body may reset the connection after its
        // response.
        drop(reader.read_to_end(&mut body));
    }

    // The framing belongs to the connection, and the bytes of a compressed body to its encoder.
    if fields.remove("transfer-encoding").is_some() {
        body = dechunk(&body);
    }

    if body.starts_with(b"\x1f\x8b") {
        fields.remove("content-length");
        let compressed = std::mem::take(&mut body);
        flate2::read::GzDecoder::new(&*compressed).read_to_end(&mut body)?;
    }
    fields.remove("date");
    fields.insert("status".to_owned(), status.to_owned());
    fields.insert(
        "body".to_owned(),
        String::from_utf8_lossy(&body).into_owned(),
    );
    Ok(fields)
}
