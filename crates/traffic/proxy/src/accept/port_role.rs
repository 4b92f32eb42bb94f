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
    pub(crate) const fn scheme(self) -> Scheme {
        match self {
            Self::Http | Self::Tcp => Scheme::Http,
            Self::Https | Self::SharedTls => Scheme::Https,
        }
    }
}
