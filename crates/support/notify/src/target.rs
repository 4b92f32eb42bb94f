//! Notification targets, and delivery to one of them.

use crate::client::{first_hop, parse_url};
use crate::config::{MailConfig, NotifyConfig, NtfyConfig, WebhookConfig};
use crate::error::DeliveryError;
use crate::mail::{Mail, MailServer};
use crate::message::Message;
use crate::web;
use std::path::Path;
use twinsite_diagnostics::{Diagnostic, FileError, read_secret};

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
                let password = mail.password_file.as_deref().map(read_secret).transpose()?;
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
                let password = mail.password_file.as_deref().map(read_secret).transpose()?;
                Mail::prepare(mail, password, message)?.send().await
            }
        }
    }
}

/// Reads a file with a URL or a token. It is read on every use, so that a new secret takes effect
/// immediately.
pub(crate) fn secret(path: &Path) -> Result<String, DeliveryError> {
    let secret = read_secret(path)?;
    if secret.contains(char::is_whitespace) {
        let problem = "the file has several words; leave only the URL or the token in it";
        return Err(FileError::new(path.display(), Diagnostic::new(problem)).into());
    }
    Ok(secret)
}
