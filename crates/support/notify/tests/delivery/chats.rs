//! Delivery to servers that reject what the real chats reject, according to their documentation.

use crate::{SOON, http_server, message};
use serde_json::{Value, json};
use twinsite_notify::{Message, NotificationTarget, NotifyConfig};

const FORMATS: [&str; 5] = ["slack", "mattermost", "teams", "discord", "matrix"];

/// Returns the text that a chat shows, or `None` if it rejects the body.
fn shown(chat: &str, body: &str) -> Option<String> {
    let json: Value = serde_json::from_str(body).ok()?;
    let within = |field: &str, characters| {
        json[field]
            .as_str()
            .filter(|text| !text.is_empty() && text.chars().count() <= characters)
            .map(str::to_owned)
    };

    match chat {
        "slack" => within("text", 40_000),
        "mattermost" => within("text", 4_000),
        "discord" => within("content", 2_000),
        // A Matrix event has at most 65,536 bytes.
        "matrix" => {
            if body.len() < 65_536 && json["text"].is_string() {
                within("html", 30_000)
            } else {
                None
            }
        }
        _ => {
            let attachment = &json["attachments"][0];
            let is_card = json["type"] == "message"
                && attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
                && attachment["content"]["type"] == "AdaptiveCard";
            if !is_card || body.len() > 28_000 {
                return None;
            }

            let blocks = attachment["content"]["body"].as_array()?;
            blocks
                .iter()
                .map(|block| Some(format!("{}\n", block["inlines"][0]["text"].as_str()?)))
                .collect()
        }
    }
}

/// Delivers a message, and returns the body that the chat has accepted.
async fn deliver(chat: &'static str, format: &str, message: &Message) -> Option<String> {
    let (address, requests) = http_server(move |_, body| {
        if shown(chat, body).is_some() {
            200
        } else {
            400
        }
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("http://{address}/")).unwrap();

    let config: NotifyConfig = toml::from_str(&format!(
        "[[webhook]]\nurl_file = '{}'\nformat = '{format}'",
        file.path().display()
    ))
    .unwrap();
    NotificationTarget::all(&config)[0]
        .deliver(message)
        .await
        .ok()?;

    Some(
        requests
            .recv_timeout(SOON)
            .unwrap()
            .split_once("\r\n\r\n")
            .unwrap()
            .1
            .to_owned(),
    )
}

#[tokio::test]
async fn every_chat_shows_the_title_and_the_remedy() {
    let long = |line: &str| format!("{}Start the node.", line.repeat(9_000));
    for chat in FORMATS {
        for text in [
            String::new(),
            "Start the node.".to_owned(),
            long("*_<&@é"),
            long("one line of evidence\n"),
            long("\n"),
        ] {
            let title = format!("sbg-1 missing {}", "*".repeat(text.len() / 9));
            let message = Message {
                title,
                text,
                ..message()
            };

            let shown = shown(chat, &deliver(chat, chat, &message).await.expect(chat)).unwrap();
            assert!(
                shown.contains("ALARM: sbg-1 missing") && shown.contains("twinsite meet"),
                "{chat}: {shown}"
            );
            assert_eq!(
                shown.contains("Start the node."),
                !message.text.is_empty(),
                "{chat}: {shown}"
            );
        }
    }
}

#[tokio::test]
async fn the_plain_form_suits_only_chats_that_read_text() {
    let message = Message {
        text: String::new(),
        ..message()
    };

    for (chat, is_accepted) in [
        ("slack", true),
        ("mattermost", true),
        ("discord", false),
        ("teams", false),
    ] {
        assert_eq!(
            deliver(chat, "json", &message).await.is_some(),
            is_accepted,
            "{chat}"
        );
    }
}

#[tokio::test]
async fn text_from_an_upstream_is_no_markup_or_mention() {
    let message = Message {
        text: "<!channel> @channel @room [a](http://b) <img src=x>".to_owned(),
        ..message()
    };

    for (chat, active) in [
        ("slack", &["<!channel>", "<img"][..]),
        ("mattermost", &["<!channel>", "@channel", "[a]("]),
        ("discord", &["[a]("]),
        ("matrix", &["<img", "@room"]),
    ] {
        let body = deliver(chat, chat, &message).await.unwrap();
        let shown = shown(chat, &body).unwrap();
        assert!(
            active.iter().all(|markup| !shown.contains(markup)),
            "{chat}: {shown}"
        );

        if chat == "discord" {
            assert_eq!(
                serde_json::from_str::<Value>(&body).unwrap()["allowed_mentions"],
                json!({ "parse": [] })
            );
        }
    }
}

/// ntfy turns a longer message into an attachment.
#[tokio::test]
async fn a_topic_gets_at_most_4096_bytes() {
    let (address, requests) = http_server(|_, body| if body.len() <= 4_096 { 200 } else { 413 });
    let message = Message {
        text: format!("{}Start the node.", "é".repeat(9_000)),
        ..message()
    };
    let folder = tempfile::tempdir().unwrap();
    crate::target(&folder, "ntfy", &format!("http://{address}/"))
        .deliver(&message)
        .await
        .unwrap();

    assert!(
        requests
            .recv_timeout(SOON)
            .unwrap()
            .ends_with("Start the node.")
    );
}
