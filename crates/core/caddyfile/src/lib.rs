#![doc = include_str!("../OVERVIEW.md")]

mod adapt;
mod adapt_options;
mod document;
mod environment;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod import;
mod lexer;
mod location;
mod parse;
mod text;

pub use adapt::{AdaptError, AdaptWarning, AdaptedConfig, adapt};
pub use adapt_options::{AdaptOptions, Service};
pub use document::{Directive, Document, Site, Word};
pub use environment::SourceEnvironment;
pub use error::{CaddyfileError, SyntaxErrorKind};
pub use location::SourceLocation;
pub use text::{BYTES_MAX, UnsetVariable};

use std::sync::Arc;

/// Parses a Caddyfile. `name` is the file name for messages.
pub fn read(
    name: &str,
    text: &str,
    environment: &dyn SourceEnvironment,
) -> Result<Document, CaddyfileError> {
    let file: Arc<str> = Arc::from(name);
    let mut unset_variables = Vec::new();
    let document = text::characters(&file, text, environment, &mut unset_variables)
        .and_then(|characters| lexer::words(&characters))
        .and_then(|words| parse::Parser::new(environment, &mut unset_variables).document(words));
    match document {
        Ok(document) => Ok(Document {
            unset_variables,
            ..document
        }),
        Err(error) => Err(CaddyfileError {
            unset_variables,
            ..error
        }),
    }
}
