//! Regular expressions in routes.

use regex_syntax::ast::{AssertionKind, Ast, Flag, parse::Parser};
use serde::{Deserialize, Serialize};

/// Maximum length of an expression, in bytes.
const BYTES_MAX: usize = 1_024;
/// Maximum size of a compiled expression, in bytes. It bounds the work for each byte of a request.
const COMPILED_BYTES_MAX: usize = 64 * 1_024;

/// A compiled regular expression in RE2's syntax, without Unicode classes. Matching takes linear
/// time.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RegexPattern {
    compiled: regex_lite::Regex,
    /// ASCII texts in lower case, which every match contains in some case.
    literals: Box<[String]>,
}

/// The fixed text of an expression of the form `^BEFORE(GROUP)AFTER$`. Only `^` is required.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Outline {
    pub(super) before: String,
    pub(super) has_group: bool,
    pub(super) after: String,
    pub(super) has_end: bool,
    /// Whether the expression has nothing else. Otherwise, only `before` holds.
    pub(super) is_complete: bool,
}

/// Error for an invalid regular expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it is not a usable regular expression: {0}")]
pub struct RegexError(String);

impl RegexPattern {
    /// Returns the compiled expression.
    pub const fn compiled(&self) -> &regex_lite::Regex {
        &self.compiled
    }

    /// Whether a text in lower case has the fixed parts of the expression. This is much faster than
    /// a search.
    pub fn may_match(&self, folded: &str) -> bool {
        self.literals.iter().all(|literal| folded.contains(literal))
    }

    /// Returns the fixed text around the expression's group; `None` unless it begins with `^`.
    pub(super) fn outline(&self) -> Option<Outline> {
        let Ok(Ast::Concat(sequence)) = &Parser::new().parse(self.compiled.as_str()) else {
            return None;
        };
        let is_anchor = |part: &Ast, kind| matches!(part, Ast::Assertion(it) if it.kind == kind);

        let (first, rest) = sequence.asts.split_first()?;
        if !is_anchor(first, AssertionKind::StartLine) {
            return None;
        }

        let mut outline = Outline::default();
        for part in rest {
            match part {
                _ if outline.has_end => return Some(outline),
                Ast::Literal(it) if outline.has_group => outline.after.push(it.c),
                Ast::Literal(it) => outline.before.push(it.c),
                Ast::Group(it) if it.is_capturing() && !outline.has_group => {
                    outline.has_group = true;
                }
                _ if is_anchor(part, AssertionKind::EndLine) => outline.has_end = true,
                _ => return Some(outline),
            }
        }

        outline.is_complete = true;
        Some(outline)
    }
}

/// Returns the runs of fixed characters outside all groups. The flag `x` changes their meaning, so
/// it ends the search.
fn literals(written: &str) -> Box<[String]> {
    let Ok(Ast::Concat(sequence)) = &Parser::new().parse(written) else {
        return Box::default();
    };

    let parts = sequence.asts.iter().take_while(|part| match part {
        Ast::Flags(set) => set.flags.flag_state(Flag::IgnoreWhitespace).is_none(),
        _ => true,
    });
    let fixed: Vec<_> = parts
        .map(|part| {
            if let Ast::Literal(it) = part {
                it.c.is_ascii().then(|| it.c.to_ascii_lowercase())
            } else {
                None
            }
        })
        .collect();

    fixed
        .split(Option::is_none)
        .filter(|run| !run.is_empty())
        .map(|run| run.iter().flatten().collect())
        .collect()
}

impl PartialEq for RegexPattern {
    fn eq(&self, other: &Self) -> bool {
        self.compiled.as_str() == other.compiled.as_str()
    }
}

impl Eq for RegexPattern {}

impl TryFrom<String> for RegexPattern {
    type Error = RegexError;

    fn try_from(written: String) -> Result<Self, RegexError> {
        if written.len() > BYTES_MAX {
            return Err(RegexError(format!("it is longer than {BYTES_MAX} bytes")));
        }
        let compiled = regex_lite::RegexBuilder::new(&written)
            .size_limit(COMPILED_BYTES_MAX)
            .build();
        let compiled = compiled.map_err(|error| RegexError(error.to_string()))?;
        Ok(Self {
            compiled,
            literals: literals(&written),
        })
    }
}

impl From<RegexPattern> for String {
    fn from(pattern: RegexPattern) -> Self {
        pattern.compiled.as_str().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_quick_test_rejects_no_match(
            written in r"(a|b|\\\.|\\x61|\\b|\[ab\]|\(a\|b\)|\(\?i\)|\(\?x\)|\{0\}|[ ?*+|^$.]){1,6}",
            texts in proptest::collection::vec("[abA. ]{0,5}", 20),
        ) {
            if let Ok(regex) = RegexPattern::try_from(written) {
                assert!(texts.iter().all(|text| regex.may_match(&text.to_ascii_lowercase()) || !regex.compiled().is_match(text)));
            }
        }
    }
}
