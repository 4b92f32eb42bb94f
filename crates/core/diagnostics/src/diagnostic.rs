//! Messages about files, one line each: `FILE:LINE:COLUMN: KEY: problem; remedy`. Editors open this
//! format.

use crate::escape::escaped;
use std::fmt::{self, Display};

/// Maximum number of messages that are shown for one file.
const LINES_MAX: usize = 20;
/// Maximum length of a key in a message, in bytes.
const KEY_BYTES_MAX: usize = 200;
/// Maximum length of a problem with its remedy, in bytes.
const MESSAGE_BYTES_MAX: usize = 1_000;

/// A position in a text. Lines and columns count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextPosition {
    pub line: usize,
    /// The character within the line.
    pub column: usize,
}

impl TextPosition {
    /// Returns the position of a byte offset.
    pub fn at(text: &str, offset: usize) -> Self {
        let before = &text[..text.floor_char_boundary(offset)];
        let line = before.rsplit('\n').next().unwrap_or_default();
        Self {
            line: before.matches('\n').count() + 1,
            column: line.chars().count() + 1,
        }
    }
}

impl Display for TextPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// One mistake in a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnostic {
    /// The position, if known.
    pub position: Option<TextPosition>,
    /// Path of the key, with indexes from 1: `node[2].site`.
    pub key: Option<String>,
    /// The problem and its remedy.
    pub message: String,
    /// Whether the problem is that the file's format has no such key.
    pub is_unknown_key: bool,
}

impl Diagnostic {
    /// Creates a diagnostic about the whole text.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            position: None,
            key: None,
            message: message.into(),
            is_unknown_key: false,
        }
    }

    /// Formats the diagnostic after the name of its file.
    pub fn in_file(&self, file: &str) -> String {
        let separator = if self.position.is_some() { ":" } else { ": " };
        format!("{}{separator}{self}", escaped(file, usize::MAX))
    }
}

impl Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(position) = self.position {
            write!(f, "{position}: ")?;
        }
        if let Some(key) = &self.key {
            write!(f, "{}: ", escaped(key, KEY_BYTES_MAX))?;
        }
        f.write_str(&escaped(&self.message, MESSAGE_BYTES_MAX))
    }
}

/// A file that cannot be used. Displays one line for each mistake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileError {
    /// Name of the file.
    pub file: String,
    /// The mistakes; never empty.
    pub diagnostics: Vec<Diagnostic>,
}

impl FileError {
    /// Creates the error for one mistake.
    pub fn new(file: impl Display, diagnostic: Diagnostic) -> Self {
        Self {
            file: file.to_string(),
            diagnostics: vec![diagnostic],
        }
    }
}

impl Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&first_lines(
            self.diagnostics
                .iter()
                .map(|diagnostic| diagnostic.in_file(&self.file)),
        ))
    }
}

impl std::error::Error for FileError {}

/// Joins the first 20 messages with line feeds. A last line gives the number of the others.
pub fn first_lines(
    messages: impl IntoIterator<Item: Display, IntoIter: ExactSizeIterator>,
) -> String {
    let messages = messages.into_iter();
    let omitted = messages.len().saturating_sub(LINES_MAX);
    let mut lines: Vec<_> = messages
        .take(LINES_MAX)
        .map(|message| message.to_string())
        .collect();
    lines.extend((omitted > 0).then(|| format!("and {omitted} more; correct these first")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_count_characters() {
        assert_eq!(
            TextPosition::at("é = x", 5),
            TextPosition { line: 1, column: 5 }
        );
        assert_eq!(
            TextPosition::at("a\r\nb", 3),
            TextPosition { line: 2, column: 1 }
        );

        assert_eq!(
            TextPosition::at("é", 1),
            TextPosition { line: 1, column: 1 }
        );
        assert_eq!(
            TextPosition::at("a", 9),
            TextPosition { line: 1, column: 2 }
        );
    }

    #[test]
    fn twenty_mistakes_are_shown_and_the_others_are_counted() {
        let position = Some(TextPosition { line: 3, column: 1 });
        let diagnostic = Diagnostic {
            position,
            key: Some("a\nb".into()),
            ..Diagnostic::new("wrong")
        };
        let error = FileError {
            file: "x.toml".into(),
            diagnostics: vec![diagnostic; 600],
        }
        .to_string();
        let lines: Vec<_> = error.lines().collect();
        assert_eq!(lines[..20], ["x.toml:3:1: a\\nb: wrong"; 20]);
        assert_eq!(lines[20..], ["and 580 more; correct these first"]);
        assert_eq!(first_lines(["a"; 20]).lines().count(), 20);
    }
}
