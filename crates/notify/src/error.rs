//! Reasons for which a message was not delivered.

/// Why somebody was not told.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    /// A secret cannot be read.
    #[error("{file}: {problem}")]
    Secret {
        /// The file.
        file: String,
        /// Why.
        problem: String,
    },
    /// What the configuration says makes no sense.
    #[error("{0}")]
    Config(String),
    /// Whoever was to pass it on said no, and will say so again.
    #[error("refused: {0}")]
    Refused(String),
    /// It may be taken later.
    #[error("not taken: {0}")]
    Later(String),
}

impl DeliveryError {
    /// Whether trying again may help without anything else being changed. Files may be changed meanwhile.
    pub const fn retryable(&self) -> bool {
        matches!(self, Self::Later(_))
    }
}
