//! `[notify]` in `node.toml`.

use crate::chat::WebhookFormat;
use schemars::JsonSchema;
use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;
use twinsite_model::spec::HumanDuration;

/// Notification targets. Webhook and topic URLs are as sensitive as passwords, so they are stored in separate files.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NotifyConfig {
    /// Webhooks that receive JSON.
    pub webhook: Vec<WebhookConfig>,
    /// ntfy topics.
    pub ntfy: Vec<NtfyConfig>,
    /// Mail recipients.
    pub mail: Vec<MailConfig>,
    /// An external monitor that detects when heartbeats stop.
    pub heartbeat: Option<HeartbeatConfig>,
}

/// A webhook that receives each message as a JSON POST request.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WebhookConfig {
    /// A file that contains the URL.
    pub url_file: PathBuf,
    /// The receiver. By default the URL decides; only Matrix cannot be recognised that way.
    #[serde(default)]
    pub format: Option<WebhookFormat>,
}

/// An ntfy topic (<https://docs.ntfy.sh/publish>).
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NtfyConfig {
    /// A file that contains the URL, such as `https://ntfy.sh/TOPIC`.
    pub url_file: PathBuf,
    /// A file with an access token, if the topic needs one.
    #[serde(default)]
    pub token_file: Option<PathBuf>,
}

/// Notification by mail.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MailConfig {
    /// The SMTP server: `smtps://HOST`, `smtp://HOST:587?tls=required`, or `smtp://localhost` without TLS.
    #[schemars(extend("x-secret" = "value"))]
    pub server: String,
    /// The sender's address.
    pub from: String,
    /// The recipients' addresses.
    pub to: Vec<String>,
    /// The user name for the SMTP login.
    #[serde(default)]
    #[schemars(extend("x-secret" = "value"))]
    pub user: Option<String>,
    /// A file with the password.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
}

/// An external monitor, such as healthchecks.io, that raises an alarm when heartbeats stop.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HeartbeatConfig {
    /// A file that contains the URL, which is requested with GET.
    pub url_file: PathBuf,
    /// Interval between heartbeats.
    #[serde(default = "each_minute")]
    pub every: HumanDuration,
}

const fn each_minute() -> HumanDuration {
    HumanDuration(Duration::from_mins(1))
}

impl NotifyConfig {
    /// The files that hold secrets.
    pub fn secrets(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let webhooks = self.webhook.iter_mut().map(|webhook| &mut webhook.url_file);
        let topics = self
            .ntfy
            .iter_mut()
            .map(|topic| (&mut topic.url_file, topic.token_file.as_mut()));
        let mails = self
            .mail
            .iter_mut()
            .filter_map(|mail| mail.password_file.as_mut());
        let heartbeat = self
            .heartbeat
            .iter_mut()
            .map(|heartbeat| &mut heartbeat.url_file);
        let topics = topics.flat_map(|(url, token)| std::iter::once(url).chain(token));
        webhooks.chain(topics).chain(mails).chain(heartbeat)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_every_secret_file() {
        let text = r#"
            [[webhook]]
            url_file = "hook"
            [[ntfy]]
            url_file = "topic"
            token_file = "token"
            [[mail]]
            server = "smtps://mail.example.org"
            from = "twinsite@example.org"
            to = ["ada@example.org"]
            user = "twinsite"
            password_file = "password"
            [heartbeat]
            url_file = "watcher"
        "#;

        let mut config: NotifyConfig = toml::from_str(text).unwrap();
        let files: Vec<_> = config
            .secrets()
            .map(|path| path.display().to_string())
            .collect();
        assert_eq!(files, ["hook", "topic", "token", "password", "watcher"]);
        assert_eq!(config.heartbeat.unwrap().every.0, Duration::from_mins(1));
        assert!(toml::from_str::<NotifyConfig>("[[webhook]]\nurl = \"https://x\"\n").is_err());
    }
}
