//! Delivery by SMTP.

use crate::config::MailConfig;
use crate::error::DeliveryError;
use crate::message::{Message, NotificationUrgency};
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::{SmtpTransport, Transport};
use std::time::Duration;

/// Timeout for each response of the server.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Sends a message to the server.
pub(crate) fn send(
    config: &MailConfig,
    password: Option<String>,
    message: &Message,
) -> Result<(), DeliveryError> {
    let (server, mail) = prepare(config, password, message)?;
    match server.send(&mail) {
        Ok(_) => Ok(()),
        Err(error) if error.is_permanent() => Err(DeliveryError::Refused(error.to_string())),
        Err(error) => Err(DeliveryError::Later(error.to_string())),
    }
}

/// Builds the mail and the SMTP transport, without connecting.
pub(crate) fn prepare(
    config: &MailConfig,
    password: Option<String>,
    message: &Message,
) -> Result<(SmtpTransport, lettre::Message), DeliveryError> {
    let wrong = |key: &str, problem: String| DeliveryError::Config(format!("notify.mail.{key}: {problem}"));
    let mailbox = |key: &str, text: &String| {
        text.parse::<Mailbox>().map_err(|error| wrong(key, format!("`{text}`: {error}")))
    };
    let urgency = if message.urgency == NotificationUrgency::Alarm { "ALARM: " } else { "" };
    let mut mail = lettre::Message::builder()
        .from(mailbox("from", &config.from)?)
        .subject(format!("[twinsite {}] {urgency}{}", message.cluster, message.title))
        .header(ContentType::TEXT_PLAIN);
    for reader in &config.to {
        mail = mail.to(mailbox("to", reader)?);
    }
    let text = format!("{}\n\n{}\n\nsent by {}\n", message.title, message.text, message.node);
    let mail = mail.body(text).map_err(|error| wrong("to", error.to_string()))?;
    let server = SmtpTransport::from_url(&config.server).map_err(|error| {
        wrong("server", format!("{error}; write `smtps://HOST`, or `smtp://HOST:587?tls=required`"))
    })?;
    let server = match (&config.user, password) {
        (Some(user), Some(password)) => server.credentials(Credentials::new(user.clone(), password)),
        (None, None) => server,
        _ => return Err(wrong("user", "write both `user` and `password_file`, or neither".to_owned())),
    };
    Ok((server.timeout(Some(TIMEOUT)).build(), mail))
}
