//! Parses TOML. Errors have the position, the key and the remedy.

mod keys;
#[cfg(test)]
mod tests;
mod values;

pub use keys::KeyPositions;

use crate::diagnostic::{Diagnostic, TextPosition};
use serde::de::DeserializeOwned;

pub fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, Diagnostic> {
    toml::from_str(text).map_err(|error| diagnose(&error, text))
}

fn diagnose(error: &toml::de::Error, text: &str) -> Diagnostic {
    let problem = error
        .message()
        .lines()
        .map(str::trim)
        .collect::<Vec<_>>()
        .join(" ");
    let Some(span) = error.span() else {
        return Diagnostic::new(values::explain(&problem, "", ""));
    };

    let position = TextPosition::at(text, span.start);
    let line = text.split('\n').nth(position.line - 1).unwrap_or_default();
    let keys = KeyPositions::of(text);
    let key = keys.key_at(&span);
    let message = if keys.is_valid_syntax {
        values::explain(&problem, key.as_deref().unwrap_or_default(), line)
    } else {
        syntax_error(&problem, line)
    };
    Diagnostic {
        position: Some(position),
        key,
        message,
        is_unknown_key: problem.starts_with(values::UNKNOWN_FIELD),
    }
}

/// Adds a remedy to the parser's message. It names the line's first character beyond ASCII, because
/// that may be invisible, or look like a quote or a space.
fn syntax_error(problem: &str, line: &str) -> String {
    let message = format!("{problem}; correct the TOML syntax here");
    match line.chars().find(|character| !character.is_ascii()) {
        Some(foreign) => format!("{message} (the line has U+{:04X})", u32::from(foreign)),
        None => message,
    }
}
