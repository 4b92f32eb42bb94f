//! Single probes of a network path. They judge the path, not the server, so any response is a
//! success.

use crate::exchange::{ProbeError, ProbeResponse, get};
use crate::external::WHO_PATH;
use http::{HeaderName, HeaderValue};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpSocket;
use twinsite_connector::{ConnectError, ConnectTarget, Connector, Purpose};

const PADDING_HEADER: HeaderName = HeaderName::from_static("x-twinsite-padding");

/// The padding of a probe, which a node echoes. A full packet is that of an Ethernet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Padding {
    OnePacket,
    ThreePackets,
}

impl Padding {
    /// The other headers of a probe add more than 100 bytes.
    fn value(self) -> &'static [u8] {
        match self {
            Self::OnePacket => &[b'0'; 1_400],
            Self::ThreePackets => &[b'0'; 4_400],
        }
    }
}

/// The point at which a probe of a path failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathProbeError {
    /// The host did not respond at all.
    Unconnected,
    /// The connection was open, but no whole response arrived in time.
    Late,
}

/// Opens a connection without sending data. A refusal is a success.
pub async fn probe_handshake(
    connector: &Connector,
    address: SocketAddr,
    timeout: Duration,
) -> Result<(), PathProbeError> {
    match connector
        .connect(
            &ConnectTarget::cleartext(address.to_string()),
            Purpose::Requests,
            timeout,
        )
        .await
    {
        Ok(_) => Ok(()),
        Err(ConnectError::Refused(error)) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        Err(_) => Err(PathProbeError::Unconnected),
    }
}

/// Like [`probe_handshake`], from a source address that selects the route.
pub async fn probe_handshake_from(
    source: IpAddr,
    address: SocketAddr,
    timeout: Duration,
) -> Result<(), PathProbeError> {
    let connect = async {
        let socket = if source.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        }?;
        socket.bind((source, 0).into())?;
        // A closed socket must not stay behind at an address that may move.
        socket.connect(address).await?.set_zero_linger()
    };
    match tokio::time::timeout(timeout, connect).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        _ => Err(PathProbeError::Unconnected),
    }
}

/// Requests the identity page with padding. A refusal is a success, although it proves the path
/// only for small packets.
pub async fn probe_padded(
    connector: &Connector,
    address: SocketAddr,
    padding: Padding,
    timeout: Duration,
) -> Result<(), PathProbeError> {
    match get_padded(connector, address, padding, timeout).await {
        Ok(_) | Err(ProbeError::Closed(_) | ProbeError::Broken(_)) => Ok(()),
        Err(ProbeError::Connect(why)) if why == ErrorKind::ConnectionRefused.to_string() => Ok(()),
        Err(ProbeError::Late(_)) => Err(PathProbeError::Late),
        Err(_) => Err(PathProbeError::Unconnected),
    }
}

/// Like [`probe_padded`], but only a node's response is a success. A wrong port forward may lead to
/// a closed port, or to another program.
pub async fn probe_node(
    connector: &Connector,
    address: SocketAddr,
    padding: Padding,
    timeout: Duration,
) -> Result<(), PathProbeError> {
    match get_padded(connector, address, padding, timeout).await {
        Ok(response) if response.headers.contains_key(PADDING_HEADER) => Ok(()),
        Err(ProbeError::Late(_)) => Err(PathProbeError::Late),
        Ok(_) | Err(_) => Err(PathProbeError::Unconnected),
    }
}

async fn get_padded(
    connector: &Connector,
    address: SocketAddr,
    padding: Padding,
    timeout: Duration,
) -> Result<ProbeResponse, ProbeError> {
    let padding = HeaderValue::from_bytes(padding.value()).into_iter();
    let headers: Vec<_> = padding.map(|value| (PADDING_HEADER, value)).collect();
    let target = ConnectTarget::cleartext(address.to_string());
    get(connector, &target, WHO_PATH, &headers, timeout).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use twinsite_model::dial::DialMap;

    const LONG: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn a_refusal_proves_the_path() {
        let connector = Connector::new(DialMap::default());
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.44.9.1:0".parse().unwrap()).unwrap();
        let closed = socket.local_addr().unwrap();
        assert_eq!(probe_handshake(&connector, closed, LONG).await, Ok(()));
        assert_eq!(
            probe_padded(&connector, closed, Padding::OnePacket, LONG).await,
            Ok(())
        );
        assert!(
            probe_node(&connector, closed, Padding::OnePacket, LONG)
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn a_probe_leaves_from_the_given_address() {
        let listener = TcpListener::bind("127.44.9.5:0").await.unwrap();
        let source = [127, 44, 9, 6].into();
        assert_eq!(
            probe_handshake_from(source, listener.local_addr().unwrap(), LONG).await,
            Ok(())
        );
        assert_eq!(listener.accept().await.unwrap().1.ip(), source);
    }

    #[tokio::test]
    async fn a_padded_request_without_a_response_is_late() {
        let connector = Connector::new(DialMap::default());
        let listener = TcpListener::bind("127.44.9.2:0").await.unwrap();
        let probed = probe_padded(
            &connector,
            listener.local_addr().unwrap(),
            Padding::ThreePackets,
            Duration::from_secs(1),
        )
        .await;
        assert_eq!(probed, Err(PathProbeError::Late));

        let mut request = Vec::new();
        listener
            .accept()
            .await
            .unwrap()
            .0
            .read_to_end(&mut request)
            .await
            .unwrap();
        assert!(request.len() > 3 * 1_460, "{}", request.len());
    }
}
