//! Maps between the keys of a TOML text and their positions.

use crate::diagnostic::{Diagnostic, TextPosition};
use std::ops::Range;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The keys of a TOML text with their positions.
pub struct KeyPositions<'a> {
    text: &'a str,
    /// Offsets at which the lines start.
    lines: Vec<usize>,
    root: Spanned<DeValue<'a>>,
    pub(super) is_valid_syntax: bool,
}

impl<'a> KeyPositions<'a> {
    /// Parses a text. After a syntax error, some keys may be missing.
    pub fn of(text: &'a str) -> Self {
        let (root, errors) = DeTable::parse_recoverable(text);
        let lines = std::iter::once(0)
            .chain(text.match_indices('\n').map(|(at, _)| at + 1))
            .collect();
        let root = Spanned::new(0..0, DeValue::Table(root.into_inner()));
        Self {
            text,
            lines,
            root,
            is_valid_syntax: errors.is_empty(),
        }
    }

    /// Creates a diagnostic at a key such as `node[2] (gra-2).site`. An omitted key gets the
    /// position of its table.
    pub fn diagnostic(&self, key: &str, message: impl Into<String>) -> Diagnostic {
        let position = self.offset(key).map(|offset| {
            let line = self.lines.partition_point(|start| *start <= offset);
            let start = self.lines[line - 1];
            TextPosition {
                line,
                ..TextPosition::at(&self.text[start..], offset - start)
            }
        });
        Diagnostic {
            position,
            key: Some(key.to_owned()),
            ..Diagnostic::new(message)
        }
    }

    fn offset(&self, key: &str) -> Option<usize> {
        let mut value = &self.root;
        let mut offset = None;
        for part in key.split('.') {
            let name = part.split(['[', ' ']).next().unwrap_or(part);
            let Some((found, child)) = value
                .get_ref()
                .as_table()
                .and_then(|table| table.get_key_value(name))
            else {
                break;
            };

            value = child;
            offset = Some(found.span().start);
            let number = part
                .split(['[', ']'])
                .nth(1)
                .and_then(|number| number.parse::<usize>().ok());
            if let Some(item) =
                number.and_then(|number| value.get_ref().as_array()?.get(number.checked_sub(1)?))
            {
                value = item;
                offset = Some(item.span().start);
            }
        }
        offset
    }

    /// Returns the path of the innermost key or value that contains a span.
    pub(super) fn key_at(&self, span: &Range<usize>) -> Option<String> {
        // An error about the whole text has an empty span at its start, which is no mistake of the
        // first key.
        if *span == (0..0) || *span == (0..self.text.len()) {
            return None;
        }
        path_to(&self.root, span).map(|path| path.trim_start_matches('.').to_owned())
    }
}

/// Searches all children, because the span of a table is only its header.
fn path_to(value: &Spanned<DeValue<'_>>, span: &Range<usize>) -> Option<String> {
    let contains = |outer: Range<usize>| outer.start <= span.start && span.end <= outer.end;
    let inner = match value.get_ref() {
        DeValue::Table(table) => table.iter().find_map(|(key, child)| {
            let rest = path_to(child, span).or_else(|| contains(key.span()).then(String::new))?;
            Some(format!(".{}{rest}", key.get_ref()))
        }),
        DeValue::Array(items) => items
            .iter()
            .zip(1..)
            .find_map(|(item, number)| Some(format!("[{number}]{}", path_to(item, span)?))),
        _ => None,
    };
    inner.or_else(|| contains(value.span()).then(String::new))
}
