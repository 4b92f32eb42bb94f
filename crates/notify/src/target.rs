//! One way to tell somebody.

use crate::client::parse_url;
use crate::config::{MailConfig, NotifyConfig, NtfyConfig, WebhookConfig};
use crate::error::DeliveryError;
use crate::message::Message;
use crate::{mail, web};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The longest secret, in bytes. Addresses of webhooks have a few hundred.
const SECRET_BYTES_MAX: u64 = 4_096;

/// One way to tell somebody.
#[derive(Debug, Clone)]
pub enum Target {
    /// A program.
    Webhook(WebhookConfig),
    /// A topic.
    Ntfy(NtfyConfig),
    /// A mailbox, or several.
    Mail(MailConfig),
}

impl Target {
    /// Every way that is configured.
    pub fn all(config: &NotifyConfig) -> Vec<Self> {
        let webhooks = config.webhook.iter().cloned().map(Self::Webhook);
        let topics = config.ntfy.iter().cloned().map(Self::Ntfy);
        webhooks.chain(topics).chain(config.mail.iter().cloned().map(Self::Mail)).collect()
    }

    /// For people: whom it reaches, without anything secret.
    pub fn name(&self) -> String {
        match self {
            Self::Webhook(webhook) => format!("the webhook in {}", webhook.url_file.display()),
            Self::Ntfy(topic) => format!("the topic in {}", topic.url_file.display()),
            Self::Mail(mail) => mail.to.join(", "),
        }
    }

    /// Of its kind, for metrics.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Webhook(_) => "webhook",
            Self::Ntfy(_) => "ntfy",
            Self::Mail(_) => "mail",
        }
    }

    /// Checks whether the target's configuration and files allow delivery of this message. Does not send it.
    pub fn examine(&self, message: &Message) -> Result<(), DeliveryError> {
        match self {
            Self::Webhook(webhook) => parse_url(&secret(&webhook.url_file)?).map(drop),
            Self::Ntfy(topic) => {
                topic.token_file.as_deref().map(secret).transpose()?;
                parse_url(&secret(&topic.url_file)?).map(drop)
            }
            Self::Mail(mail) => {
                let password = mail.password_file.as_deref().map(secret).transpose()?;
                mail::prepare(mail, password, message).map(drop)
            }
        }
    }

    /// Tells it, and waits for the answer: up to half a minute.
    pub async fn deliver(&self, message: &Message) -> Result<(), DeliveryError> {
        match self {
            Self::Webhook(webhook) => web::post(&secret(&webhook.url_file)?, message).await,
            Self::Ntfy(topic) => {
                let token = topic.token_file.as_deref().map(secret).transpose()?;
                web::publish(&secret(&topic.url_file)?, token.as_deref(), message).await
            }
            Self::Mail(mail) => {
                let password = mail.password_file.as_deref().map(secret).transpose()?;
                let (mail, message) = (mail.clone(), message.clone());
                let sent = tokio::task::spawn_blocking(move || mail::send(&mail, password, &message)).await;
                sent.unwrap_or_else(|error| Err(DeliveryError::Later(error.to_string())))
            }
        }
    }
}

/// What a file holds, read anew each time, so that a new secret counts from the moment that it is written.
pub(crate) fn secret(path: &Path) -> Result<String, DeliveryError> {
    let told = |problem: String| DeliveryError::Secret { file: path.display().to_string(), problem };
    let read = || -> io::Result<String> {
        let mut text = String::new();
        File::open(path)?.take(SECRET_BYTES_MAX + 1).read_to_string(&mut text)?;
        Ok(text)
    };
    let text = read().map_err(|error| told(error.to_string()))?;
    let secret = text.trim();
    if secret.is_empty() || text.len() as u64 > SECRET_BYTES_MAX || secret.contains(char::is_whitespace) {
        return Err(told("write one address or secret there, on a line of its own".to_owned()));
    }
    Ok(secret.to_owned())
}
