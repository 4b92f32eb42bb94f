//! Delivery errors.

/// Why a message was not delivered.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    /// A secret cannot be read.
    #[error(transparent)]
    Secret(#[from] twinsite_diagnostics::FileError),
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// The server rejected the message permanently.
    #[error("refused: {0}")]
    Refused(String),
    /// The failure is temporary.
    #[error("not delivered: {0}")]
    Later(String),
}

impl DeliveryError {
    /// Whether a plain retry may succeed. The secret files may change between attempts.
    pub const fn retryable(&self) -> bool {
        matches!(self, Self::Later(_))
    }
}
