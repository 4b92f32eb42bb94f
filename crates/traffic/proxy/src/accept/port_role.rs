//! The protocols that a port serves.

use twinsite_model::spec::Scheme;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortRole {
    Http,
    Https,
    /// One TCP route takes every connection.
    Tcp,
    /// The `ClientHello` chooses between TCP routes and HTTPS.
    SharedTls,
}

impl PortRole {
    pub(crate) const fn service(self, port: u16) -> Service {
        match self {
            Self::Http | Self::Https => Service::Web,
            Self::Tcp | Self::SharedTls => Service::Port(port),
        }
    }

    pub(crate) const fn scheme(self) -> Scheme {
        match self {
            Self::Http | Self::Tcp => Scheme::Http,
            Self::Https | Self::SharedTls => Scheme::Https,
        }
    }
}

/// The connections among which a newcomer at a full node finds its room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Service {
    /// All ports that serve only the web routes.
    Web,
    /// One port with a TCP route.
    Port(u16),
}
