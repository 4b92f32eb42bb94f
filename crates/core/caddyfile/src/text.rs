//! Preprocesses the text for the lexer: expands environment variables and gives each character its
//! source location.

use crate::environment::SourceEnvironment;
use crate::error::{CaddyfileError, SyntaxErrorKind};
use crate::location::SourceLocation;
use std::fmt;
use std::sync::Arc;

/// Maximum size of a text in bytes, including the values of its variables.
pub const BYTES_MAX: usize = 1 << 20;
/// Maximum number of unset variables that are reported.
const UNSET_MAX: usize = 100;

/// A character and its source location. Characters of a variable's value have the location of the
/// variable.
#[derive(Debug, Clone)]
pub(crate) struct Character {
    pub(crate) is: char,
    pub(crate) place: SourceLocation,
}

/// An environment variable that is not set and has no default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsetVariable {
    pub name: String,
    pub place: SourceLocation,
}

impl UnsetVariable {
    pub(crate) fn problem(&self) -> String {
        format!("the variable {} is not set, and is empty", self.name)
    }

    pub(crate) fn remedy(&self) -> String {
        format!("set it, or write `{{${}:VALUE}}`", self.name)
    }
}

impl fmt::Display for UnsetVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.place, self.problem(), self.remedy())
    }
}

/// Returns all characters, with `{$NAME}` and `{$NAME:default}` expanded.
///
/// As in Caddy, variables are also expanded in quotations and comments, and values are not expanded
/// again. The first use of each unset variable outside a comment is added to `unset`.
pub(crate) fn characters(
    file: &Arc<str>,
    text: &str,
    environment: &dyn SourceEnvironment,
    unset: &mut Vec<UnsetVariable>,
) -> Result<Vec<Character>, CaddyfileError> {
    let mut all = Vec::with_capacity(text.len().min(BYTES_MAX));
    let mut place = SourceLocation {
        file: Arc::clone(file),
        line: 1,
        column: 1,
    };
    let mut bytes = text.len();
    let mut rest = text;
    if bytes > BYTES_MAX {
        return Err(SyntaxErrorKind::TooLong(BYTES_MAX).at(&place));
    }

    let mut context = Context::Space;
    while let Some(is) = rest.chars().next() {
        let ends_line_or_file = |rest: &str| rest.is_empty() || rest.starts_with(['\r', '\n']);
        if is == '\r' && !ends_line_or_file(&rest[1..]) {
            return Err(SyntaxErrorKind::LoneCarriageReturn.at(&place));
        }

        if let Some(named) = rest.strip_prefix("{$") {
            let end = named
                .find('}')
                .ok_or_else(|| SyntaxErrorKind::VariableWithoutEnd.at(&place))?;
            let value = value(&named[..end], environment).unwrap_or_else(|| {
                let name: String = named[..end]
                    .chars()
                    .take(80)
                    .flat_map(char::escape_debug)
                    .collect();
                if context != Context::Comment
                    && unset.len() < UNSET_MAX
                    && !unset.iter().any(|it| it.name == name)
                {
                    unset.push(UnsetVariable {
                        name,
                        place: place.clone(),
                    });
                }
                String::new()
            });
            bytes += value.len();
            if bytes > BYTES_MAX {
                return Err(SyntaxErrorKind::TooLong(BYTES_MAX).at(&place));
            }

            all.extend(value.chars().map(|is| Character {
                is,
                place: place.clone(),
            }));

            let written = &rest[..=2 + end];
            written.chars().for_each(|is| place.pass(is));
            rest = &rest[written.len()..];
        } else {
            all.push(Character {
                is,
                place: place.clone(),
            });
            context = context.after(is);
            place.pass(is);
            rest = &rest[is.len_utf8()..];
        }
    }

    Ok(all)
}

/// Returns the value of a variable, or else its default.
fn value(named: &str, environment: &dyn SourceEnvironment) -> Option<String> {
    let (name, default) = named
        .split_once(':')
        .map_or((named, None), |(name, default)| (name, Some(default)));
    environment
        .variable(name)
        .or_else(|| default.map(str::to_owned))
}

/// The kind of text at a position of a line, as far as the detection of comments needs it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    Space,
    Word,
    Quotation(char),
    Comment,
}

impl Context {
    fn after(self, character: char) -> Self {
        match (self, character) {
            (_, '\n') => Self::Space,
            (Self::Space, '#') => Self::Comment,
            (Self::Space, '"' | '`') => Self::Quotation(character),
            (Self::Quotation(quote), _) if quote == character => Self::Word,
            (Self::Comment | Self::Quotation(_), _) => self,
            _ if character.is_whitespace() => Self::Space,
            _ => Self::Word,
        }
    }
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
