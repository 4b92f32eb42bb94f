//! HTTP requests for webhooks, ntfy and heartbeats.

use crate::chat::{WebhookFormat, shorten};
use crate::client::{parse_url, send};
use crate::error::DeliveryError;
use crate::message::{Message, NotificationUrgency};
use http::Request;

/// Size above which ntfy turns a message into an attachment.
const TOPIC_BYTES_MAX: usize = 4_096;

/// Posts a message to a webhook.
pub(crate) async fn post(
    url: &str,
    format: Option<WebhookFormat>,
    message: &Message,
) -> Result<(), DeliveryError> {
    let format = format.unwrap_or(WebhookFormat::of(&parse_url(url)?));
    if format != WebhookFormat::Json && message.part_of.is_some() {
        return Ok(());
    }
    let body = format.body(message).to_string().into_bytes();
    let request = Request::builder()
        .method("POST")
        .header("Content-Type", "application/json");
    send(url, request, body).await
}

/// Publishes a message on an ntfy topic. The text goes in the body, because headers are limited to
/// ASCII.
pub(crate) async fn publish(
    url: &str,
    token: Option<&str>,
    message: &Message,
) -> Result<(), DeliveryError> {
    let (priority, tag) = match message.urgency {
        NotificationUrgency::Alarm => ("urgent", "rotating_light"),
        NotificationUrgency::Note => ("high", "arrows_counterclockwise"),
        NotificationUrgency::Over => ("default", "white_check_mark"),
    };
    let mut request = Request::builder()
        .method("POST")
        .header("Title", format!("twinsite {}", message.cluster))
        .header("Priority", priority)
        .header("Tags", tag);
    if let Some(token) = token {
        request = request.header("Authorization", format!("Bearer {token}"));
    }

    send(
        url,
        request,
        shorten(
            &format!("{}\n{}", message.title, message.text),
            TOPIC_BYTES_MAX,
        )
        .into_bytes(),
    )
    .await
}

/// Sends a heartbeat as a GET request.
pub(crate) async fn get(url: &str) -> Result<(), DeliveryError> {
    send(url, Request::builder(), Vec::new()).await
}
