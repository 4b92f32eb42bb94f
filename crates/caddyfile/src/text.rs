//! Preprocesses the text for the lexer: expands environment variables and gives each character its source location.

use crate::SourceEnvironment;
use crate::error::{CaddyfileError, SyntaxErrorKind};
use crate::location::SourceLocation;
use std::sync::Arc;

/// Maximum size of a text in bytes, including the values of its variables.
pub const BYTES_MAX: usize = 1 << 20;

/// A character and its source location. Characters of a variable's value have the location of the variable.
#[derive(Debug, Clone)]
pub(crate) struct Character {
    pub(crate) is: char,
    pub(crate) place: SourceLocation,
}

/// Returns all characters, with `{$NAME}` and `{$NAME:default}` expanded.
///
/// As in Caddy, variables are also expanded in quotations and comments, and values are not expanded again.
pub(crate) fn characters(
    file: &Arc<str>,
    text: &str,
    surroundings: &dyn SourceEnvironment,
) -> Result<Vec<Character>, CaddyfileError> {
    let mut all = Vec::with_capacity(text.len().min(BYTES_MAX));
    let mut place = SourceLocation { file: Arc::clone(file), line: 1, column: 1 };
    let mut bytes = text.len();
    let mut rest = text.strip_prefix('\u{feff}').unwrap_or(text);
    if bytes > BYTES_MAX {
        return Err(SyntaxErrorKind::TooLong(BYTES_MAX).at(&place));
    }
    while let Some(is) = rest.chars().next() {
        if let Some(named) = rest.strip_prefix("{$") {
            let end = named.find('}').ok_or_else(|| SyntaxErrorKind::VariableWithoutEnd.at(&place))?;
            let value = value(&named[..end], surroundings);
            bytes += value.len();
            if bytes > BYTES_MAX {
                return Err(SyntaxErrorKind::TooLong(BYTES_MAX).at(&place));
            }
            all.extend(value.chars().map(|is| Character { is, place: place.clone() }));
            let written = &rest[..=2 + end];
            written.chars().for_each(|is| place.pass(is));
            rest = &rest[written.len()..];
        } else {
            all.push(Character { is, place: place.clone() });
            place.pass(is);
            rest = &rest[is.len_utf8()..];
        }
    }
    Ok(all)
}

/// Returns the value of a variable. An unset variable gives its default, or an empty string.
fn value(named: &str, surroundings: &dyn SourceEnvironment) -> String {
    let (name, default) = named.split_once(':').unwrap_or((named, ""));
    surroundings.variable(name).unwrap_or_else(|| default.to_owned())
}

impl SourceLocation {
    fn pass(&mut self, character: char) {
        if character == '\n' {
            self.line += 1;
            self.column = 1;
        } else {
            self.column += 1;
        }
    }
}
