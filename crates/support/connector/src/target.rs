//! The connection settings of an upstream.

use twinsite_model::spec::{
    ProxyProtocol, UpstreamProtocol, UpstreamSpec, UpstreamTlsSpec, unix_socket,
};

/// The address to connect to, and the protocol to use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectTarget {
    /// `host:port`, or `unix:/PATH`.
    pub address: String,
    /// The configured protocol.
    pub protocol: UpstreamProtocol,
    /// Certificate verification settings, used for HTTPS.
    pub tls: UpstreamTlsSpec,
    /// The header with which each connection begins.
    pub proxy_protocol: Option<ProxyProtocol>,
}

impl ConnectTarget {
    /// Creates the target for an upstream of the specification.
    pub fn of(spec: &UpstreamSpec) -> Self {
        Self {
            address: spec.address.clone(),
            protocol: spec.protocol,
            tls: spec.tls.clone(),
            proxy_protocol: spec.proxy_protocol,
        }
    }

    /// Creates a target for cleartext HTTP/1.1.
    pub fn cleartext(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            protocol: UpstreamProtocol::default(),
            tls: UpstreamTlsSpec::default(),
            proxy_protocol: None,
        }
    }

    /// Returns the `Host` of the node's own requests.
    pub fn authority(&self) -> &str {
        if unix_socket(&self.address).is_some() {
            "localhost"
        } else {
            &self.address
        }
    }

    /// The host alone, without the brackets of an IPv6 address.
    pub(crate) fn host(&self) -> &str {
        let host = self
            .address
            .rsplit_once(':')
            .map_or(&*self.address, |(host, _)| host);
        host.strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_has_no_port_or_brackets() {
        for (address, host) in [
            ("meet.example:443", "meet.example"),
            ("10.0.0.1:8443", "10.0.0.1"),
            ("[2001:db8::1]:443", "2001:db8::1"),
        ] {
            assert_eq!(ConnectTarget::cleartext(address).host(), host);
        }
    }
}
