//! Decoding errors.

/// Error in decoding a log entry or a state. A retry with the same bytes always fails.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A newer program wrote the data. The node must stop, because a guess would make its state
    /// diverge.
    #[error(
        "written by a newer version of twinsite ({what}): upgrade this node, then start it again"
    )]
    Newer {
        /// The unknown item.
        what: String,
    },
    /// The header does not match the expected kind of data.
    #[error("these bytes are not {expected}")]
    NotThis {
        /// The expected kind of data.
        expected: &'static str,
    },
    /// The data exceeds the size limit.
    #[error("{bytes} bytes are too many: the limit is {max}")]
    TooLarge {
        /// Actual size in bytes.
        bytes: usize,
        /// Maximum size in bytes.
        max: usize,
    },
    /// A required field is missing.
    #[error("damaged: `{field}` is missing")]
    Missing { field: &'static str },
    /// A field has an invalid value.
    #[error("damaged: `{field}`: {problem}")]
    Invalid {
        field: &'static str,
        /// The problem with the value.
        problem: String,
    },
    /// The data is not a protobuf message of this type.
    #[error("damaged: {0}")]
    Malformed(#[from] prost::DecodeError),
}

impl DecodeError {
    /// Whether a newer version of the program can be expected to read the same bytes.
    pub const fn needs_newer_version(&self) -> bool {
        matches!(self, Self::Newer { .. })
    }

    pub(super) fn invalid(field: &'static str, problem: impl ToString) -> Self {
        Self::Invalid {
            field,
            problem: problem.to_string(),
        }
    }

    pub(super) fn newer(what: String) -> Self {
        Self::Newer { what }
    }
}
