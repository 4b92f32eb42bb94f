//! Tests against a server with a self-signed certificate.

use super::*;
use crate::clock::boot_now;
use crate::routed::strict_server::{Said, StrictServer};

const SOON: Duration = Duration::from_secs(10);

async fn ask(https: &Https, within: Duration, until: Option<BootTime>) -> Result<Answer, NoAnswer> {
    https.ask(Request::builder().method("POST"), "/move?a=b", "body", within, until).await
}

fn https(server: &StrictServer) -> Https {
    Https::new(server.endpoint("/1.0"), Some(&server.authorities())).unwrap()
}

#[tokio::test]
async fn a_request_is_sent_as_it_is_and_its_whole_answer_read() {
    let server =
        StrictServer::start(|_| Said::Answer(201, "yes".repeat(1_000), vec![("x-id", "7".to_owned())])).await;
    let answer = ask(&https(&server), SOON, None).await.unwrap();
    assert_eq!((answer.status.as_u16(), answer.body.len()), (201, 3_000));
    assert_eq!(answer.headers["x-id"], "7");
    let asked = &server.asked()[0];
    assert_eq!((asked.line().as_str(), asked.body.as_str()), ("POST /1.0/move?a=b", "body"));
    assert_eq!(asked.header("host"), format!("localhost:{}", server.port));
}

#[tokio::test]
async fn what_was_never_sent_is_told_from_what_may_have_been_taken() {
    let server = StrictServer::start(|_| Said::Nothing).await;
    let right = https(&server);
    assert!(matches!(ask(&right, SOON, None).await, Err(NoAnswer::Lost(_))));
    let silent = StrictServer::start(|_| Said::Silence).await;
    let lost = ask(&https(&silent), Duration::from_millis(500), None).await;
    assert!(matches!(&lost, Err(NoAnswer::Lost(why)) if why.contains("within 500 ms")), "{lost:?}");

    // No listener, an untrusted certificate, no TLS.
    let nobody: Endpoint = "https://localhost:1/1.0".parse().unwrap();
    assert!(matches!(ask(&right.at(nobody), SOON, None).await, Err(NoAnswer::NotSent(_))));
    let stranger = StrictServer::start(|_| Said::Nothing).await;
    let untrusted = Https::new(server.endpoint("/1.0"), Some(&stranger.authorities())).unwrap();
    let refused = ask(&untrusted, SOON, None).await;
    assert!(matches!(&refused, Err(NoAnswer::NotSent(why)) if why.contains("TLS")), "{refused:?}");
    assert_eq!(server.asked().len(), 1, "what is not sent does not arrive");
}

#[tokio::test]
async fn nothing_is_sent_after_its_time() {
    let server = StrictServer::start(|_| Said::Answer(200, String::new(), Vec::new())).await;
    let https = https(&server);
    let late = ask(&https, SOON, Some(boot_now())).await;
    assert!(matches!(&late, Err(NoAnswer::NotSent(why)) if why.contains("its time is over")), "{late:?}");
    assert_eq!(server.asked().len(), 0);
    assert!(ask(&https, SOON, Some(boot_now() + SOON)).await.is_ok());
}

#[tokio::test]
async fn an_answer_without_end_is_not_read() {
    let server =
        StrictServer::start(|_| Said::Answer(200, "x".repeat(2 * ANSWER_BYTES_MAX), Vec::new())).await;
    let long = ask(&https(&server), SOON, None).await;
    assert!(matches!(&long, Err(NoAnswer::Lost(why)) if why.contains("length limit")), "{long:?}");
}

#[test]
fn a_file_without_authorities_is_told() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let endpoint: Endpoint = "https://localhost/".parse().unwrap();
    let error = Https::new(endpoint, Some(file.path())).err().unwrap().to_string();
    assert!(error.contains("no certificate in it"), "{error}");
    assert_eq!(segment("198.51.100.0/29 ä"), "198.51.100.0%2F29%20%C3%A4");
}
