//! Tests against a server with a self-signed certificate.

use super::*;
use crate::strict_server::{MockResponse, StrictServer};

const SOON: Duration = Duration::from_secs(30);

async fn ask(
    https: &HttpsClient,
    timeout: Duration,
    until: Option<BootTime>,
) -> Result<HttpResponse, HttpsError> {
    https
        .send(
            Request::builder().method("POST"),
            "/move?a=b",
            "body",
            SendOptions {
                until,
                ..SendOptions::within(timeout)
            },
        )
        .await
}

fn https(server: &StrictServer) -> HttpsClient {
    HttpsClient::new(server.endpoint("/1.0"), Some(&server.authorities())).unwrap()
}

#[tokio::test]
async fn sends_the_request_and_reads_the_whole_response() {
    let server = StrictServer::start(|_| {
        MockResponse::Answer(201, "yes".repeat(1_000), vec![("x-id", "7".to_owned())])
    })
    .await;
    let answer = ask(&https(&server), SOON, None).await.unwrap();
    assert_eq!((answer.status.as_u16(), answer.body.len()), (201, 3_000));
    assert_eq!(answer.headers["x-id"], "7");

    let request = &server.requests()[0];
    assert_eq!(
        (request.line().as_str(), request.body.as_str()),
        ("POST /1.0/move?a=b", "body")
    );
    assert_eq!(request.header("host"), format!("localhost:{}", server.port));
}

#[tokio::test]
async fn distinguishes_unsent_requests_from_lost_responses() {
    let server = StrictServer::start(|_| MockResponse::Nothing).await;
    let right = https(&server);
    assert!(matches!(
        ask(&right, SOON, None).await,
        Err(HttpsError::Lost(_))
    ));
    let silent = StrictServer::start(|_| MockResponse::Silence).await;
    // On a busy machine, the timeout may pass during the handshake.
    let deadline = boot_now() + SOON;
    let lost = loop {
        match ask(&https(&silent), Duration::from_millis(500), None).await {
            Err(HttpsError::NotSent(_))
                if boot_now() < deadline && silent.requests().is_empty() => {}
            result => break result,
        }
    };
    assert!(
        matches!(&lost, Err(HttpsError::Lost(why)) if why.contains("within 500 ms")),
        "{lost:?}"
    );

    // No listener, an untrusted certificate, no TLS.
    let nobody: ProviderEndpoint = "https://localhost:1/1.0".parse().unwrap();
    assert!(matches!(
        ask(&right.at(nobody), SOON, None).await,
        Err(HttpsError::NotSent(_))
    ));
    let foreign_host = StrictServer::start(|_| MockResponse::Nothing).await;
    let untrusted =
        HttpsClient::new(server.endpoint("/1.0"), Some(&foreign_host.authorities())).unwrap();
    let refused = ask(&untrusted, SOON, None).await;
    assert!(
        matches!(&refused, Err(HttpsError::NotSent(why)) if why.contains("TLS")),
        "{refused:?}"
    );
    assert_eq!(
        server.requests().len(),
        1,
        "an unsent message does not arrive"
    );
}

#[tokio::test]
async fn no_request_is_sent_after_the_deadline() {
    let server =
        StrictServer::start(|_| MockResponse::Answer(200, String::new(), Vec::new())).await;
    let https = https(&server);
    let late = ask(&https, SOON, Some(boot_now())).await;
    assert!(
        matches!(&late, Err(HttpsError::NotSent(why)) if why.contains("deadline has passed")),
        "{late:?}"
    );
    assert_eq!(server.requests().len(), 0);
    assert!(ask(&https, SOON, Some(boot_now() + SOON)).await.is_ok());
}

#[tokio::test]
async fn an_oversized_response_is_rejected() {
    let server = StrictServer::start(|_| {
        MockResponse::Answer(200, "x".repeat(2 * ANSWER_BYTES_MAX), Vec::new())
    })
    .await;
    let long = ask(&https(&server), SOON, None).await;
    assert!(
        matches!(&long, Err(HttpsError::Lost(why)) if why.contains("length limit")),
        "{long:?}"
    );
}

#[test]
fn an_empty_ca_file_is_reported() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let endpoint: ProviderEndpoint = "https://localhost/".parse().unwrap();
    let error = HttpsClient::new(endpoint, Some(file.path()))
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("no certificate in it"), "{error}");
    assert_eq!(segment("198.51.100.0/29 ä"), "198.51.100.0%2F29%20%C3%A4");
}
