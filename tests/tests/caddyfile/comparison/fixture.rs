//! The files and the upstreams that both proxies serve.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// The header that marks a request of the comparison, and distinguishes it from a probe.
pub(super) const MARK: &str = "x-comparison";

/// Named parts of a request or a response.
pub(super) type Fields = BTreeMap<String, String>;

/// Writes the directory `site`, and a file beside it to which `out.txt` links.
pub(super) fn write_site(folder: &Path) {
    let long = "A line of text.\n".repeat(200);
    let video = "0123456789".repeat(20_000);

    for (path, text) in [
        ("../outside.txt", "outside"),
        ("index.html", "<h1>Home</h1>"),
        ("about.html", "<h1>About</h1>"),
        ("long.txt", &long),
        ("video.mp4", &video),
        ("empty.txt", ""),
        ("data.json", "{}"),
        ("LICENSE", "licence"),
        ("café menu.txt", "menu"),
        ("assets/app.js", "start();"),
        ("assets/app.js.br", "brotli"),
        ("assets/app.js.gz", "gzipped"),
        ("assets/app.js.map", "{}"),
        ("assets/style.css", "p {}"),
        ("assets/logo.svg", "<svg/>"),
        ("docs/index.html", "<h1>Docs</h1>"),
        ("docs/guide.txt", "guide"),
        ("errors/404.html", "<h1>Not here</h1>"),
        ("errors/down.html", "<h1>Back soon</h1>"),
        ("private/notes.txt", "notes"),
        (".git/config", "config"),
    ] {
        let path = folder.join("site").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut file = fs::File::create(path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000))
            .unwrap();
    }
    std::os::unix::fs::symlink("../outside.txt", folder.join("site/out.txt")).unwrap();
}

/// Upstreams that record the last marked request which one of them has received in full.
#[derive(Clone, Default)]
pub(super) struct Upstreams(Arc<Mutex<Fields>>);

impl Upstreams {
    /// Starts an upstream at one port of all addresses that `localhost` may have.
    pub(super) fn start(&self, name: &'static str) -> SocketAddr {
        let first = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = first.local_addr().unwrap();
        for listener in
            std::iter::once(first).chain(TcpListener::bind((Ipv6Addr::LOCALHOST, address.port())))
        {
            let this = self.clone();
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let this = this.clone();
                    std::thread::spawn(move || this.serve(name, &stream));
                }
            });
        }
        address
    }

    /// Returns what an upstream has received since the last call.
    pub(super) fn take(&self) -> Fields {
        std::mem::take(&mut self.0.lock())
    }

    fn serve(&self, name: &str, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let (line, headers) = read_head(&mut reader)?;
        let mut body = vec![
            0;
            headers
                .get("content-length")
                .map_or(0, |length| length.parse().unwrap())
        ];
        reader.read_exact(&mut body)?;

        if headers.contains_key(MARK) {
            let mut seen = self.0.lock();
            seen.extend(
                headers
                    .iter()
                    .map(|(name, value)| (format!("upstream {name}"), value.clone())),
            );
            seen.insert("upstream request".to_owned(), line.clone());
            seen.insert(
                "upstream body".to_owned(),
                String::from_utf8_lossy(&body).into_owned(),
            );
        }

        if headers.contains_key("upgrade") {
            return stream.write_all(
                b"HTTP/1.1 101 Switching Protocols\r\n\
                 Connection: Upgrade\r\n\
                 Upgrade: websocket\r\n\
                 \r\n",
            );
        }

        let status = match &line {
            line if line.contains("redirect") => "302 Found\r\nLocation: http://internal/next?a=b",
            line if line.contains("fail") => "500 Internal Server Error",
            line if line.contains("cached") => "200 OK\r\nCache-Control: max-age=60",
            _ => "200 OK",
        };
        let text = format!("{name}\n").repeat(if line.contains("long") { 500 } else { 1 });
        let length = text.len();
        let text = if line.starts_with("HEAD") { "" } else { &text };
        let headers = "Connection: close\r\nContent-Type: text/plain\r\nX-Powered-By: test";
        stream.write_all(
            format!("HTTP/1.1 {status}\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{text}")
                .as_bytes(),
        )
    }
}

/// Reads the first line, and the headers by their names in lower case. Repeated headers are joined.
pub(super) fn read_head(reader: &mut impl BufRead) -> io::Result<(String, Fields)> {
    let mut lines = reader.lines();
    let mut next = || {
        lines
            .next()
            .unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
    };
    let first = next()?;
    let mut headers = Fields::new();
    while let Some((name, value)) = next()?.split_once(':') {
        let name = name.to_ascii_lowercase();
        // These headers hold tokens, which ignore case.
        let value = if matches!(&*name, "connection" | "vary") {
            value.trim().to_ascii_lowercase()
        } else {
            value.trim().to_owned()
        };
        headers
            .entry(name)
            .and_modify(|all| *all += &format!(", {value}"))
            .or_insert(value);
    }
    Ok((first, headers))
}
