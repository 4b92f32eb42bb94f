//! The JSON body of a webhook, in the form that its receiver shows.
//!
//! Every form has the fields of the plain one. Evidence may contain text from upstreams, so no form
//! lets the receiver interpret markup or mentions.

use crate::message::{Message, NotificationUrgency};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use url::Url;

/// Size of the details in a chat, in bytes. It keeps a message within Mattermost's 4,000 characters
/// and Teams' 28 kB.
const DETAILS_BYTES_MAX: usize = 1_500;
/// The same for Discord, whose messages have 2,000 characters. Escaping may double the size.
const DISCORD_DETAILS_BYTES_MAX: usize = 600;
/// Size of the title in a chat, in bytes.
const TITLE_BYTES_MAX: usize = 300;

/// The receiver of a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum WebhookFormat {
    /// A program, or any chat that shows the field `text`.
    Json,
    /// Slack.
    Slack,
    /// Mattermost.
    Mattermost,
    /// Microsoft Teams, through Workflows.
    Teams,
    /// Discord.
    Discord,
    /// Matrix, through a generic webhook of hookshot.
    Matrix,
}

impl WebhookFormat {
    /// Recognises a receiver by its URL.
    pub(crate) fn of(url: &Url) -> Self {
        let host = url.host_str().unwrap_or_default();
        let path = url.path();
        let is_under = |domains: &[&str]| {
            domains.iter().any(|domain| {
                host.strip_suffix(domain)
                    .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
            })
        };

        let is_mattermost_id =
            |id: &str| id.len() == 26 && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if is_under(&["slack.com"]) || path.ends_with("/slack") {
            Self::Slack
        } else if is_under(&["discord.com", "discordapp.com"]) {
            Self::Discord
        } else if is_under(&[
            "webhook.office.com",
            "logic.azure.com",
            "api.powerplatform.com",
        ]) {
            Self::Teams
        } else if path
            .rsplit_once("/hooks/")
            .is_some_and(|(_, id)| is_mattermost_id(id))
        {
            Self::Mattermost
        } else {
            Self::Json
        }
    }

    pub(crate) fn body(self, message: &Message) -> Value {
        let (title, details) = match self {
            Self::Json => (message.title.clone(), message.text.clone()),
            Self::Discord => (
                heading(message),
                shorten(&message.text, DISCORD_DETAILS_BYTES_MAX),
            ),
            _ => (heading(message), shorten(&message.text, DETAILS_BYTES_MAX)),
        };
        let mut body = json!(message);
        body["text"] = format!("{title}\n{details}").into();
        if self != Self::Json {
            body["title"] = shorten(&message.title, TITLE_BYTES_MAX).into();
        }
        body["details"] = details.as_str().into();

        let markdown = || {
            format!(
                "**{}**\n{}",
                escape_markdown(&title),
                escape_markdown(&details)
            )
        };

        match self {
            Self::Json => {}
            Self::Slack => {
                body["text"] = escape_html(&format!("{title}\n{details}")).into();
                body["mrkdwn"] = false.into();
            }
            // Mattermost expands mentions and Slack's links before it reads any escape. A
            // zero-width space breaks them.
            Self::Mattermost => {
                body["text"] = markdown()
                    .replace('@', "@\u{200b}")
                    .replace('<', "<\u{200b}")
                    .into();
            }
            Self::Discord => {
                body["content"] = markdown().into();
                body["allowed_mentions"] = json!({ "parse": [] });
            }
            Self::Matrix => {
                let details = escape_html(&details).replace('\n', "<br>");
                body["html"] = format!("<b>{}</b><br>{details}", escape_html(&title)).into();
                // A message that contains `@room` notifies every member.
                for field in ["text", "html"] {
                    body[field] = body[field]
                        .as_str()
                        .unwrap_or_default()
                        .replace('@', "@\u{200b}")
                        .into();
                }
            }
            Self::Teams => {
                // Unlike a text block, a text run is not read as Markdown.
                let line = |text: &str, weight| {
                    json!({
                        "type": "RichTextBlock",
                        "inlines": [{ "type": "TextRun", "text": text, "weight": weight }],
                    })
                };
                let lines: Vec<_> = [line(&title, "Bolder")]
                    .into_iter()
                    .chain(join_excess_lines(&details).map(|text| line(&text, "Default")))
                    .collect();
                let card = json!({ "type": "AdaptiveCard", "version": "1.2", "body": lines });
                body["type"] = "message".into();
                body["attachments"] = json!([
                    { "contentType": "application/vnd.microsoft.card.adaptive", "content": card },
                ]);
            }
        }

        body
    }
}

/// Returns a limited number of lines, because each line of a card has its own overhead.
fn join_excess_lines(text: &str) -> impl Iterator<Item = String> {
    const LINES_MAX: usize = 40;
    text.splitn(LINES_MAX, '\n')
        .map(|line| line.replace('\n', " "))
        .filter(|line| !line.is_empty())
}

/// Returns the first line for a channel that several clusters may share.
fn heading(message: &Message) -> String {
    let urgency = if message.urgency == NotificationUrgency::Alarm {
        "ALARM: "
    } else {
        ""
    };
    format!(
        "[twinsite {}] {urgency}{}",
        message.cluster,
        shorten(&message.title, TITLE_BYTES_MAX).replace('\n', " ")
    )
}

/// Cuts out the middle of a long text, because its end has the remedy.
pub(crate) fn shorten(text: &str, bytes_max: usize) -> String {
    const GAP: &str = " ... ";
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let half = (bytes_max - GAP.len()) / 2;
    format!(
        "{}{GAP}{}",
        &text[..text.floor_char_boundary(half)],
        &text[text.ceil_char_boundary(text.len() - half)..]
    )
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if "\\`*_~|[]#>".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receiver_is_recognised_by_its_url() {
        for (url, format) in [
            (
                "https://hooks.slack.com/services/T0/B0/x",
                WebhookFormat::Slack,
            ),
            (
                "https://discord.com/api/webhooks/1/x",
                WebhookFormat::Discord,
            ),
            (
                "https://discord.com/api/webhooks/1/x/slack",
                WebhookFormat::Slack,
            ),
            (
                "https://prod-1.westeurope.logic.azure.com:443/workflows/x",
                WebhookFormat::Teams,
            ),
            (
                "https://chat.example.org/hooks/abcdefghijklmnopqrstuvwxyz",
                WebhookFormat::Mattermost,
            ),
            ("https://notslack.com/hooks/deploy", WebhookFormat::Json),
        ] {
            assert_eq!(WebhookFormat::of(&url.parse().unwrap()), format, "{url}");
        }
    }
}
