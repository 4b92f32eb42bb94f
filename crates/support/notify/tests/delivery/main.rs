//! Tests every kind of target against servers that record their requests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod chats;

use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use twinsite_notify::{
    LocalTargets, Message, NotificationDispatcher, NotificationTarget, NotificationUrgency,
    NotifyConfig,
};

const SOON: Duration = Duration::from_secs(20);

fn message() -> Message {
    Message {
        part_of: None,
        version: Message::VERSION,
        cluster: "meet".parse().unwrap(),
        node: "wit-1".parse().unwrap(),
        urgency: NotificationUrgency::Alarm,
        about: "no-standby".to_owned(),
        title: "Nobody could take public over now \u{2013} gra est perdu".to_owned(),
        text: "`twinsite explain` lists why.".to_owned(),
    }
}

/// Serves connections one at a time with `talk`, and passes on the received text.
fn server(
    talk: impl Fn(&mut BufReader<TcpStream>, usize) -> String + Send + 'static,
) -> (SocketAddr, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let transcript = talk(&mut BufReader::new(stream.unwrap()), number);
            if sender.send(transcript).is_err() {
                return;
            }
        }
    });
    (address, receiver)
}

/// An HTTP server that responds with these statuses in order, and then repeats the last one.
fn http(statuses: &'static [u16]) -> (SocketAddr, Receiver<String>) {
    http_server(|number, _| *statuses.get(number).or(statuses.last()).unwrap())
}

/// An HTTP server that chooses the status from the request's number and body.
fn http_server(
    status: impl Fn(usize, &str) -> u16 + Send + 'static,
) -> (SocketAddr, Receiver<String>) {
    server(move |stream, number| {
        let mut head = String::new();
        let mut length = 0;
        while !head.ends_with("\r\n\r\n") {
            let begin = head.len();
            stream.read_line(&mut head).unwrap();
            if let Some(value) = head[begin..]
                .to_ascii_lowercase()
                .strip_prefix("content-length:")
            {
                length = value.trim().parse().unwrap();
            }
        }

        let mut body = vec![0; length];
        stream.read_exact(&mut body).unwrap();
        let body = String::from_utf8(body).unwrap();
        let status = status(number, &body);
        let answer =
            format!("HTTP/1.1 {status} x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
        head + &body
    })
}

/// A minimal SMTP server (RFC 5321).
fn smtp() -> (SocketAddr, Receiver<String>) {
    server(|stream, _| {
        let mut heard = String::new();
        stream.get_mut().write_all(b"220 here\r\n").unwrap();
        loop {
            let begin = heard.len();
            stream.read_line(&mut heard).unwrap();
            let answer = match heard[begin..].split_whitespace().next().unwrap_or("QUIT") {
                "EHLO" => "250-here\r\n250-AUTH PLAIN\r\n250 8BITMIME\r\n",
                "AUTH" => "235 ok\r\n",
                "DATA" => {
                    stream.get_mut().write_all(b"354 go on\r\n").unwrap();
                    while !heard.ends_with("\r\n.\r\n") {
                        stream.read_line(&mut heard).unwrap();
                    }
                    "250 taken\r\n"
                }
                "QUIT" => return heard,
                _ => "250 ok\r\n",
            };
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
        }
    })
}

/// Creates a target with this secret.
fn target(folder: &tempfile::TempDir, kind: &str, secret: &str) -> NotificationTarget {
    let file = folder.path().join(kind);
    std::fs::write(&file, format!("{secret}\n")).unwrap();
    let config: NotifyConfig =
        toml::from_str(&format!("[[{kind}]]\nurl_file = \"{}\"\n", file.display())).unwrap();
    NotificationTarget::all(&config).remove(0)
}

#[tokio::test]
async fn a_webhook_gets_json_and_a_topic_gets_text() {
    let folder = tempfile::tempdir().unwrap();
    let (address, receiver) = http(&[200]);
    target(&folder, "webhook", &format!("http://{address}/hook?key=1"))
        .deliver(&message())
        .await
        .unwrap();
    let request = receiver.recv_timeout(SOON).unwrap();
    assert!(
        request.starts_with("POST /hook?key=1 HTTP/1.1\r\n"),
        "{request}"
    );
    let body: Value = serde_json::from_str(request.split("\r\n\r\n").nth(1).unwrap()).unwrap();
    assert_eq!(
        (&body["urgency"], &body["title"]),
        (&"alarm".into(), &message().title.into())
    );
    assert_eq!(
        body["text"],
        format!("{}\n{}", message().title, message().text)
    );

    target(&folder, "ntfy", &format!("http://{address}/topic"))
        .deliver(&message())
        .await
        .unwrap();
    let request = receiver.recv_timeout(SOON).unwrap();
    let (head, body) = request.split_once("\r\n\r\n").unwrap();
    assert!(
        head.to_ascii_lowercase().contains("priority: urgent"),
        "{head}"
    );
    assert_eq!(body, format!("{}\n{}", message().title, message().text));
}

#[tokio::test]
async fn mail_reaches_every_recipient() {
    let (address, receiver) = smtp();
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "two words\n").unwrap();
    let text = format!(
        "[[mail]]\nserver = \"smtp://localhost:{}\"\nfrom = \"twinsite@example.org\"\n\
         to = [\"ada@example.org\", \"bob@example.org\"]\nuser = \"ada\"\npassword_file = \"{}\"\n",
        address.port(),
        password.path().display()
    );
    let config: NotifyConfig = toml::from_str(&text).unwrap();
    NotificationTarget::all(&config)[0]
        .deliver(&message())
        .await
        .unwrap();

    let transcript = receiver.recv_timeout(SOON).unwrap();
    let readers = ["RCPT TO:<ada@example.org>", "RCPT TO:<bob@example.org>"];
    let login = [
        "EHLO wit-1.example.org\r\n",
        "AUTH PLAIN AGFkYQB0d28gd29yZHM=\r\n",
    ];
    let headers = [
        "From: twinsite@example.org",
        "Subject: ",
        "Message-ID: <",
        ".wit-1.meet@example.org>\r\n",
    ];
    for line in readers.into_iter().chain(login).chain(headers) {
        assert!(transcript.contains(line), "{line}: {transcript}");
    }
}

#[tokio::test]
async fn distinguishes_permanent_from_temporary_errors() {
    let folder = tempfile::tempdir().unwrap();
    let statuses: [(&'static [u16], bool); 3] = [(&[500], true), (&[429], true), (&[404], false)];
    for (status, again) in statuses {
        let (address, _told) = http(status);
        let webhook = target(&folder, "webhook", &format!("http://{address}/"));
        let error = webhook.deliver(&message()).await.unwrap_err();
        assert_eq!(error.retryable(), again, "{status:?}: {error}");
    }

    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = socket.local_addr().unwrap();
    let gone = target(&folder, "webhook", &format!("http://{closed}/secret"))
        .deliver(&message())
        .await;
    let gone = gone.unwrap_err();
    assert!(
        gone.retryable() && !gone.to_string().contains("secret"),
        "{gone}"
    );

    let none = target(&folder, "webhook", "two words")
        .deliver(&message())
        .await
        .unwrap_err();
    assert!(
        !none.retryable() && none.to_string().contains("webhook: "),
        "{none}"
    );
}

#[tokio::test]
async fn a_temporary_failure_is_retried() {
    let folder = tempfile::tempdir().unwrap();
    let (address, receiver) = http(&[503, 200]);
    let target = target(&folder, "webhook", &format!("http://{address}/"));
    let dispatcher = NotificationDispatcher::default();
    set_target(&dispatcher, target);
    dispatcher.send(&message());

    let both = tokio::task::spawn_blocking(move || {
        [receiver.recv_timeout(SOON), receiver.recv_timeout(SOON)]
    })
    .await;
    let [first, second] = both.unwrap().map(Result::unwrap);
    assert_eq!(first, second);
}

fn set_target(dispatcher: &NotificationDispatcher, target: NotificationTarget) {
    let targets = LocalTargets::new(vec![target]);
    let key = targets.keys().remove(0);
    dispatcher.set_targets([(key.clone(), targets.sender(&key).into_iter().collect())].into());
}

#[tokio::test]
async fn a_late_target_gets_only_the_active_alarms() {
    let folder = tempfile::tempdir().unwrap();
    let dispatcher = NotificationDispatcher::default();
    let with = |urgency| Message {
        urgency,
        ..message()
    };
    dispatcher.send_alarm("withdrawn", &with(NotificationUrgency::Alarm));
    dispatcher.withdraw_alarms();
    dispatcher.send_alarm("active", &with(NotificationUrgency::Alarm));
    dispatcher.send_alarm("ended", &with(NotificationUrgency::Alarm));
    dispatcher.send_alarm("ended", &with(NotificationUrgency::Over));

    let (address, receiver) = http(&[200]);
    set_target(
        &dispatcher,
        target(&folder, "webhook", &format!("http://{address}/")),
    );
    assert_eq!(
        ["withdrawn", "active", "ended"].map(|subject| dispatcher.is_waiting(subject)),
        [false, true, false]
    );

    tokio::task::spawn_blocking(move || receiver.recv_timeout(SOON))
        .await
        .unwrap()
        .unwrap();
}
