//! Notification targets, and delivery to one of them.

use crate::client::{first_hop, parse_url};
use crate::config::{MailConfig, NotifyConfig, NtfyConfig, WebhookConfig};
use crate::error::DeliveryError;
use crate::mail::{Mail, MailServer};
use crate::message::Message;
use crate::web;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Size limit of a secret, in bytes. Webhook URLs have a few hundred.
const SECRET_BYTES_MAX: u64 = 4_096;

/// A destination for notifications.
#[derive(Debug, Clone)]
pub enum NotificationTarget {
    Webhook(WebhookConfig),
    /// An ntfy topic.
    Ntfy(NtfyConfig),
    /// One or more mail recipients.
    Mail(MailConfig),
}

impl NotificationTarget {
    /// Returns all configured targets.
    pub fn all(config: &NotifyConfig) -> Vec<Self> {
        let webhooks = config.webhook.iter().cloned().map(Self::Webhook);
        let topics = config.ntfy.iter().cloned().map(Self::Ntfy);
        webhooks
            .chain(topics)
            .chain(config.mail.iter().cloned().map(Self::Mail))
            .collect()
    }

    /// A readable description of the target, without secrets.
    pub fn name(&self) -> String {
        match self {
            Self::Webhook(webhook) => format!("the webhook in {}", webhook.url_file.display()),
            Self::Ntfy(topic) => format!("the topic in {}", topic.url_file.display()),
            Self::Mail(mail) => mail.to.join(", "),
        }
    }

    /// The kind of target, as a metric label.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Webhook(_) => "webhook",
            Self::Ntfy(_) => "ntfy",
            Self::Mail(_) => "mail",
        }
    }

    /// Returns the `host:port` that a delivery connects to, if the configuration is valid.
    pub(crate) fn host_and_port(&self) -> Option<String> {
        match self {
            Self::Webhook(WebhookConfig { url_file, .. })
            | Self::Ntfy(NtfyConfig { url_file, .. }) => {
                first_hop(&parse_url(&secret(url_file).ok()?).ok()?)
            }
            Self::Mail(mail) => MailServer::parse(&mail.server)
                .ok()
                .map(|server| server.host_and_port),
        }
    }

    /// Checks whether the target's configuration and files allow delivery of this message. Does not
    /// send it.
    pub fn validate(&self, message: &Message) -> Result<(), DeliveryError> {
        match self {
            Self::Webhook(webhook) => parse_url(&secret(&webhook.url_file)?).map(drop),
            Self::Ntfy(topic) => {
                topic.token_file.as_deref().map(secret).transpose()?;
                parse_url(&secret(&topic.url_file)?).map(drop)
            }
            Self::Mail(mail) => {
                let password = mail.password_file.as_deref().map(password).transpose()?;
                Mail::prepare(mail, password, message).map(drop)
            }
        }
    }

    /// Delivers a message, and waits up to half a minute for the response.
    pub async fn deliver(&self, message: &Message) -> Result<(), DeliveryError> {
        match self {
            Self::Webhook(webhook) => {
                web::post(&secret(&webhook.url_file)?, webhook.format, message).await
            }
            Self::Ntfy(_) | Self::Mail(_) if message.part_of.is_some() => Ok(()),
            Self::Ntfy(topic) => {
                let token = topic.token_file.as_deref().map(secret).transpose()?;
                web::publish(&secret(&topic.url_file)?, token.as_deref(), message).await
            }
            Self::Mail(mail) => {
                let password = mail.password_file.as_deref().map(password).transpose()?;
                Mail::prepare(mail, password, message)?.send().await
            }
        }
    }
}

/// Reads a file with a URL or a token.
pub(crate) fn secret(path: &Path) -> Result<String, DeliveryError> {
    read_secret(path, char::is_whitespace)
}

/// Reads a file with a password, which may contain spaces.
fn password(path: &Path) -> Result<String, DeliveryError> {
    read_secret(path, |character| matches!(character, '\r' | '\n'))
}

/// Reads a secret file. It is read on every use, so that a new secret takes effect immediately.
fn read_secret(path: &Path, is_separator: fn(char) -> bool) -> Result<String, DeliveryError> {
    let to_error = |problem: String| DeliveryError::Secret {
        file: path.display().to_string(),
        problem,
    };

    let read = || -> io::Result<String> {
        let mut text = String::new();
        File::open(path)?
            .take(SECRET_BYTES_MAX + 1)
            .read_to_string(&mut text)?;
        Ok(text)
    };
    let text = read().map_err(|error| to_error(error.to_string()))?;
    let secret = text.trim_start_matches('\u{feff}').trim();
    if text.len() as u64 > SECRET_BYTES_MAX {
        return Err(to_error(format!(
            "the file is larger than the limit of {SECRET_BYTES_MAX} bytes"
        )));
    }

    if secret.is_empty() || secret.contains(is_separator) {
        return Err(to_error(
            "the file must contain exactly one URL or secret, on one line".to_owned(),
        ));
    }

    Ok(secret.to_owned())
}
