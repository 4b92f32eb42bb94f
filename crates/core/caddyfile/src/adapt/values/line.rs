//! Checks the shape of a line: its number of arguments and whether it has a block.

use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::document::{Directive, Word};
use std::path::PathBuf;
use twinsite_model::spec::RegexPattern;

/// Returns the only argument of a line without a block. `form` is the correct syntax, for the error
/// message.
pub(crate) fn one<'d>(
    line: &'d Directive,
    form: &str,
    notes: &mut Diagnostics,
) -> Option<&'d Word> {
    let [argument] = some(line, form, notes)? else {
        return usage_error(line, form, notes);
    };
    Some(argument)
}

/// The arguments of a line without a block, at least one.
pub(crate) fn some<'d>(
    line: &'d Directive,
    form: &str,
    notes: &mut Diagnostics,
) -> Option<&'d [Word]> {
    if line.arguments.is_empty() || line.block.is_some() {
        return usage_error(line, form, notes);
    }
    Some(&line.arguments)
}

/// Checks that a line has no arguments and no block.
pub(crate) fn no_arguments(line: &Directive, notes: &mut Diagnostics) -> Option<()> {
    if line.arguments.is_empty() && line.block.is_none() {
        return Some(());
    }
    usage_error(line, &line.name.text, notes)
}

/// Records an error that shows the correct syntax of a line.
pub(crate) fn usage_error<T>(line: &Directive, form: &str, notes: &mut Diagnostics) -> Option<T> {
    let what = format!(
        "`{}` has the wrong number of arguments, or an unexpected block",
        shown(&line.name.text)
    );
    notes.error(&line.name.place, what, format!("write `{form}`"))
}

/// Parses the only argument as an integer.
pub(crate) fn number(line: &Directive, form: &str, notes: &mut Diagnostics) -> Option<u32> {
    let word = one(line, form, notes)?;
    word.text.parse().ok().or_else(|| {
        let what = format!("`{}` is not a whole number", shown(&word.text));
        notes.error(&word.place, what, format!("write `{form}`"))
    })
}

/// Records an error for an unsupported word of the given kind.
pub(crate) fn unknown<T>(
    kind: &str,
    word: &Word,
    remedy: &str,
    notes: &mut Diagnostics,
) -> Option<T> {
    notes.error(
        &word.place,
        format!("the {kind} `{}` is not supported", shown(&word.text)),
        remedy,
    )
}

/// Parses a word as an absolute path.
pub(crate) fn absolute_path(word: &Word, notes: &mut Diagnostics) -> Option<PathBuf> {
    if !word.text.starts_with('/') {
        let what = format!(
            "`{}` is relative to each node process's working directory",
            shown(&word.text)
        );
        return notes.error(
            &word.place,
            what,
            "write the absolute path, valid on every node",
        );
    }
    Some(PathBuf::from(&word.text))
}

/// Parses a word as a regular expression.
pub(crate) fn regex(word: &Word, notes: &mut Diagnostics) -> Option<RegexPattern> {
    RegexPattern::try_from(word.text.clone())
        .map_err(|error| {
            let remedy = "use RE2's syntax, with ranges such as `[a-z]` in place of `\\p` classes";
            notes.error::<()>(
                &word.place,
                format!("`{}`: {error}", shown(&word.text)),
                remedy,
            )
        })
        .ok()
}
