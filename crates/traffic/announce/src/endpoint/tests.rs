//! Tests of the endpoint over real connections.

use super::*;
use std::io::{Read, Write};
use std::net::SocketAddr;
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(10);

fn name(name: &str) -> UpstreamName {
    UpstreamName::new(name).unwrap()
}

async fn serve(endpoint: &AnnounceEndpoint) -> (SocketAddr, tokio_util::sync::DropGuard) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let stop = CancellationToken::new();
    tokio::spawn(endpoint.clone().serve(listener, stop.clone()));
    (address, stop.drop_guard())
}

/// Sends one request and returns the whole response.
async fn ask(address: SocketAddr, query: &str, accept: &str) -> String {
    let request = format!(
        "GET {ANNOUNCED_PATH}?{query} HTTP/1.1\r\n\
         host: a\r\n\
         accept: {accept}\r\n\
         connection: close\r\n\
         \r\n"
    );

    let exchange = move || {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    };
    tokio::task::spawn_blocking(exchange).await.unwrap()
}

#[tokio::test]
async fn serves_the_published_address_as_json_and_text() {
    let endpoint = AnnounceEndpoint::new([name("one")]);
    let (address, _stop) = serve(&endpoint).await;
    assert!(
        ask(address, "upstream=one", "*/*")
            .await
            .starts_with("HTTP/1.1 503"),
        "no address is known yet"
    );

    endpoint.publish(&name("one"), "192.0.2.1");
    let answer = ask(address, "upstream=one", "*/*").await;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(
        head.starts_with("HTTP/1.1 200") && head.contains("application/json"),
        "{head}"
    );

    let json: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(
        json,
        json!({"upstream": "one", "announcedIp": "192.0.2.1", "revision": "192.0.2.1", "forwarded": false})
    );
    assert!(
        ask(address, "upstream=one", "text/plain")
            .await
            .ends_with("\r\n\r\n192.0.2.1\n")
    );

    assert!(
        ask(address, "upstream=two", "*/*")
            .await
            .starts_with("HTTP/1.1 404")
    );
    assert!(
        ask(address, "wait=1s", "*/*")
            .await
            .starts_with("HTTP/1.1 400")
    );
}

#[tokio::test]
async fn a_long_poll_ends_on_change_or_timeout() {
    let endpoint = AnnounceEndpoint::new([name("one")]);
    let (address, _stop) = serve(&endpoint).await;
    endpoint.publish(&name("one"), "192.0.2.1");
    let begun = Instant::now();
    let same = ask(
        address,
        "upstream=one&after=192.0.2.1&wait=300ms",
        "text/plain",
    )
    .await;
    assert!(
        same.ends_with("192.0.2.1\n") && begun.elapsed() >= Duration::from_millis(300),
        "{same}"
    );

    let query = "upstream=one&after=192.0.2.1&wait=60s&announces=192.0.2.1";
    let waiting = tokio::spawn(async move { ask(address, query, "text/plain").await });
    // The report is recorded when the request arrives, before the response is sent.
    let mut reports = endpoint.reports();
    let heard = timeout(SOON, reports.wait_for(|reports| !reports.is_empty()))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(heard[&name("one")].announces(), Some("192.0.2.1"));
    drop(heard);
    assert!(!waiting.is_finished());
    endpoint.publish(&name("one"), "203.0.113.10");
    assert!(
        timeout(SOON, waiting)
            .await
            .unwrap()
            .unwrap()
            .ends_with("203.0.113.10\n")
    );
}

#[tokio::test]
async fn connections_are_limited() {
    let endpoint = AnnounceEndpoint::new([name("one")]);
    let (address, _stop) = serve(&endpoint).await;
    endpoint.publish(&name("one"), "192.0.2.1");
    let mut idle = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        idle.push(TcpStream::connect(address).await.unwrap());
    }

    let refused = async {
        // Some accepted connections may not have been counted yet.
        loop {
            let mut more = TcpStream::connect(address).await.unwrap();
            let mut byte = [0];
            let read = tokio::io::AsyncReadExt::read(&mut more, &mut byte);
            if matches!(
                timeout(Duration::from_millis(200), read).await,
                Ok(Ok(0) | Err(_))
            ) {
                return;
            }
            idle.push(more);
        }
    };
    timeout(SOON, refused).await.unwrap();
    drop(idle);

    let served = async {
        loop {
            let mut stream = TcpStream::connect(address).await.unwrap();
            let request = format!(
                "GET {ANNOUNCED_PATH}?upstream=one HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"
            );
            drop(tokio::io::AsyncWriteExt::write_all(&mut stream, request.as_bytes()).await);
            let mut answer = Vec::new();
            drop(tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut answer).await);
            if answer.starts_with(b"HTTP/1.1 200") {
                return;
            }
        }
    };
    timeout(SOON, served).await.unwrap();
}
