//! Single probes of a floating IP, which take the same path as clients.

use crate::exchange::get;
use http::HeaderValue;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_connector::ConnectError;
use twinsite_connector::{ConnectTarget, Connector, Purpose};
use twinsite_model::{Incarnation, NodeId, Token};

/// The page at which every node identifies itself.
pub(crate) const WHO_PATH: &str = "/.well-known/twinsite";

/// The content of that page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityPage {
    pub cluster: String,
    pub node: NodeId,
    /// The token under which the node answers.
    pub token: Token,
    pub incarnation: Incarnation,
}

/// Asks which node answers at an address. The error is one line.
pub async fn probe_identity(
    connector: &Connector,
    address: SocketAddr,
    timeout: Duration,
) -> Result<IdentityPage, String> {
    let trace = (
        http::HeaderName::from_static("x-twinsite-trace"),
        HeaderValue::from_static("1"),
    );
    let target = ConnectTarget::cleartext(address.to_string());
    let answer = get(connector, &target, WHO_PATH, &[trace], timeout)
        .await
        .map_err(|error| error.to_string())?;
    if !answer.status.is_success() {
        return Err(format!("answers {}", answer.status));
    }
    parse_identity(&answer.body).ok_or_else(|| "another program answers".to_owned())
}

/// The result of a single probe that has failed.
#[derive(Debug)]
pub struct FailedProbe {
    pub error: String,
    /// Whether the other end has refused the probe itself, so that the path to it is open.
    pub has_responded: bool,
}

/// Opens a TCP connection, and closes it again.
pub async fn probe_port(
    connector: &Connector,
    address: SocketAddr,
    timeout: Duration,
) -> Result<(), FailedProbe> {
    let target = ConnectTarget::cleartext(address.to_string());
    let Err(error) = connector.connect(&target, Purpose::Requests, timeout).await else {
        return Ok(());
    };

    let is_reset =
        matches!(&error, ConnectError::Refused(it) if it.kind() == ErrorKind::ConnectionRefused);
    Err(FailedProbe {
        error: error.to_string(),
        has_responded: is_reset,
    })
}

fn parse_identity(body: &[u8]) -> Option<IdentityPage> {
    let json: serde_json::Value = serde_json::from_slice(body).ok()?;
    let incarnation = u64::from_str_radix(json.get("incarnation")?.as_str()?, 16).ok()?;
    Some(IdentityPage {
        cluster: json.get("cluster")?.as_str()?.to_owned(),
        node: NodeId(json.get("node_id")?.as_u64()?),
        token: json.get("token")?.as_str()?.parse().ok()?,
        incarnation: Incarnation(incarnation),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_a_complete_node_identity() {
        let body = br#"{"cluster":"demo","node":"gra-1","node_id":1,"token":"1.7","incarnation":"00000000000000ff"}"#;
        let answered = IdentityPage {
            cluster: "demo".to_owned(),
            node: NodeId(1),
            token: Token::new(1, 7),
            incarnation: Incarnation(255),
        };
        assert_eq!(parse_identity(body), Some(answered));

        for other in [
            &b"<html>"[..],
            b"{}",
            br#"{"cluster":"demo","node_id":1,"incarnation":"ff"}"#,
        ] {
            assert_eq!(parse_identity(other), None);
        }
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Any response body parses to a node identity that round-trips, or to `None`.
        #[test]
        fn fuzz_answer_from_outside(bytes in twinsite_fuzz::mutated(vec![
            br#"{"cluster":"demo","node":"gra-1","node_id":1,"token":"1.7","incarnation":"00000000000000ff"}"#.to_vec(),
        ])) {
            if let Some(IdentityPage { cluster, node, token, incarnation }) = parse_identity(&bytes) {
                let cluster = serde_json::Value::from(cluster);
                let serialized = format!(
                    r#"{{"cluster":{cluster},"node_id":{node},"token":"{token}","incarnation":"{:x}"}}"#, incarnation.0
                );
                proptest::prop_assert_eq!(parse_identity(serialized.as_bytes()), parse_identity(&bytes));
            }
        }
    }
}
