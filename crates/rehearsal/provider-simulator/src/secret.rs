//! Secrets that must not appear in logs.

use serde::Deserialize;
use std::fmt;

/// A secret. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct SimulatorSecret(String);

impl SimulatorSecret {
    /// Wraps `text` as a secret.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Generates a secret of 32 letters and digits from the system's random source.
    pub(crate) fn make() -> Result<Self, getrandom::Error> {
        random_name().map(Self)
    }

    /// Returns the plain text, for comparing or writing it.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SimulatorSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// Returns 32 unpredictable hexadecimal digits.
pub(crate) fn random_name() -> Result<String, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
