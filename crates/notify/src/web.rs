//! HTTP requests for webhooks, ntfy and heartbeats.

use crate::client::send;
use crate::error::DeliveryError;
use crate::message::{Message, NotificationUrgency};
use http::Request;

/// Posts a message to a webhook.
pub(crate) async fn post(url: &str, message: &Message) -> Result<(), DeliveryError> {
    let body = serde_json::to_vec(message).map_err(|error| DeliveryError::Config(error.to_string()))?;
    let request = Request::builder().method("POST").header("Content-Type", "application/json");
    send(url, request, body).await
}

/// Publishes a message on an ntfy topic. The text goes in the body, because headers are limited to ASCII.
pub(crate) async fn publish(url: &str, token: Option<&str>, message: &Message) -> Result<(), DeliveryError> {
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
    send(url, request, format!("{}\n{}", message.title, message.text).into_bytes()).await
}

/// Sends a heartbeat as a GET request.
pub(crate) async fn get(url: &str) -> Result<(), DeliveryError> {
    send(url, Request::builder(), Vec::new()).await
}
