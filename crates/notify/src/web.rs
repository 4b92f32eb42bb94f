//! Webhooks, ntfy, and the watcher's address.

use crate::message::{Message, Urgency};
use crate::target::DeliveryError;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Error};

/// How long each of them may take.
const WITHIN: Duration = Duration::from_secs(20);

/// Gives a message to a program.
pub(crate) fn post(url: &str, message: &Message) -> Result<(), DeliveryError> {
    let body = serde_json::to_vec(message).map_err(|error| DeliveryError::Config(error.to_string()))?;
    let request = agent().post(url).header("Content-Type", "application/json");
    taken(request.send(&body[..]))
}

/// Publishes a message on a topic of ntfy. What is for people is in the body, for headers have no letters beyond ASCII.
pub(crate) fn publish(url: &str, token: Option<&str>, message: &Message) -> Result<(), DeliveryError> {
    let (priority, tag) = match message.urgency {
        Urgency::Alarm => ("urgent", "rotating_light"),
        Urgency::Note => ("high", "arrows_counterclockwise"),
        Urgency::Over => ("default", "white_check_mark"),
    };
    let mut request = agent()
        .post(url)
        .header("Title", format!("twinsite {}", message.cluster))
        .header("Priority", priority)
        .header("Tags", tag);
    if let Some(token) = token {
        request = request.header("Authorization", format!("Bearer {token}"));
    }
    taken(request.send(format!("{}\n{}", message.title, message.text)))
}

/// Whether this can be an address at all.
pub(crate) fn examine(url: &str) -> Result<(), DeliveryError> {
    let parsed = url.parse::<ureq::http::Uri>().ok();
    let is_web = parsed.is_some_and(|url| {
        matches!(url.scheme_str(), Some("http" | "https")) && url.host().is_some_and(|host| !host.is_empty())
    });
    if is_web { Ok(()) } else { Err(no_address()) }
}

fn no_address() -> DeliveryError {
    DeliveryError::Config("that is no address: write https://HOST/PATH".to_owned())
}

/// Tells a watcher that all is well.
pub(crate) fn ask_for(url: &str) -> Result<(), DeliveryError> {
    taken(agent().get(url).call())
}

fn taken<T>(answer: Result<ureq::http::Response<T>, Error>) -> Result<(), DeliveryError> {
    match answer {
        Ok(_) => Ok(()),
        Err(Error::StatusCode(status @ (408 | 429 | 500..))) => Err(DeliveryError::Later(status.to_string())),
        Err(Error::StatusCode(status)) => Err(DeliveryError::Refused(format!("status {status}"))),
        // The address may be in it.
        Err(Error::BadUri(_) | Error::RequireHttpsOnly(_) | Error::Http(_)) => Err(no_address()),
        Err(error) => Err(DeliveryError::Later(error.to_string())),
    }
}

/// Trusts whom this host trusts. No connection is kept: messages are rare.
fn agent() -> Agent {
    static AGENT: OnceLock<Agent> = OnceLock::new();
    let make = || {
        let known = rustls_native_certs::load_native_certs().certs;
        let roots: Vec<_> = known.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::new_with_certs(&roots))
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .build();
        let config = Agent::config_builder()
            .tls_config(tls)
            .timeout_global(Some(WITHIN))
            .max_idle_connections(0)
            .max_redirects(3)
            .user_agent(concat!("twinsite/", env!("CARGO_PKG_VERSION")));
        config.build().new_agent()
    };
    AGENT.get_or_init(make).clone()
}
