//! Matchers select the requests that a directive applies to.

mod definition;

use super::condition::{Condition, Intersection};
use super::diagnostics::{Diagnostics, shown};
use crate::document::{Directive, Word};
use definition::{ParsedMatcher, read};
use std::collections::BTreeMap;
use std::rc::Rc;

/// A matcher. A request must match one of its alternatives.
#[derive(Debug)]
pub(super) struct Matcher {
    pub(super) alternatives: Vec<Condition>,
    /// The path as written, if there is exactly one. Caddy sorts directives by it.
    pub(super) only_path: Option<String>,
    /// Suggested name for the resulting route.
    pub(super) name: String,
}

/// A matcher's definition. Its errors count only if a directive uses it, because Caddy ignores an
/// unused one.
#[derive(Debug)]
pub(super) struct Definition {
    matcher: Option<Rc<Matcher>>,
    notes: Diagnostics,
}

/// The named matchers of a block and its enclosing blocks.
pub(super) type NamedMatchers = BTreeMap<String, Rc<Definition>>;

/// Adds the named matchers that a block defines.
pub(super) fn define(directives: &[Directive], named: &mut NamedMatchers, notes: &mut Diagnostics) {
    let mut own: Vec<&str> = Vec::new();
    for definition in directives
        .iter()
        .filter(|directive| is_definition(directive))
    {
        let name = definition.name.text.as_str();
        if own.contains(&name) {
            let what = format!("`{}` is defined twice in this block", shown(name));
            notes.error::<()>(
                &definition.name.place,
                what,
                "give each matcher its own name",
            );
        }

        own.push(name);
        let mut notes = Diagnostics::default();
        let matcher = read(
            &definition.name,
            &definition.arguments,
            definition.block.as_deref(),
            &mut notes,
        );
        named.insert(
            name.to_owned(),
            Rc::new(Definition {
                matcher: matcher.map(Rc::new),
                notes,
            }),
        );
    }
}

/// Whether the directive has the form `@name ...`.
pub(super) fn is_definition(directive: &Directive) -> bool {
    directive.name.text.starts_with('@')
}

/// The requests that a directive applies to.
#[derive(Debug, Clone)]
pub(super) enum MatcherScope {
    /// All requests.
    All,
    /// The requests that this matcher selects.
    Some(Rc<Matcher>),
}

impl MatcherScope {
    /// Narrows the scope by a condition.
    pub(super) fn and(&self, condition: &Condition) -> Self {
        let any = Matcher {
            alternatives: vec![Condition::default()],
            only_path: None,
            name: String::new(),
        };
        let Matcher {
            alternatives,
            only_path,
            name,
        } = self.matcher().unwrap_or(&any);

        let alternatives = alternatives
            .iter()
            .filter_map(|one| match one.and(condition) {
                Intersection::Is(both) => Some(*both),
                Intersection::Never => None,
            });

        Self::Some(Rc::new(Matcher {
            alternatives: alternatives.collect(),
            only_path: only_path.clone(),
            name: name.clone(),
        }))
    }

    pub(super) fn matcher(&self) -> Option<&Matcher> {
        match self {
            Self::All => None,
            Self::Some(matcher) => Some(matcher),
        }
    }
}

/// Takes the matcher from the front of a directive's arguments, if there is one: `*`, `/path` or
/// `@name`.
pub(super) fn take_first<'d>(
    arguments: &'d [Word],
    named: &NamedMatchers,
    notes: &mut Diagnostics,
) -> Option<(MatcherScope, &'d [Word])> {
    let Some((first, rest)) = arguments.split_first() else {
        return Some((MatcherScope::All, arguments));
    };
    if first.text == "*" {
        return Some((MatcherScope::All, rest));
    }
    if first.text.starts_with('/') {
        let mut parsed = ParsedMatcher::default();
        parsed.path(first, notes)?;
        let matcher = parsed.finish(String::new())?;
        return Some((MatcherScope::Some(Rc::new(matcher)), rest));
    }

    if first.text.starts_with('@') {
        let Some(definition) = named.get(&first.text) else {
            let what = format!("there is no matcher `{}`", shown(&first.text));
            return notes.error(
                &first.place,
                what,
                "define it in this block or in an enclosing one",
            );
        };
        notes.include(&definition.notes);
        return Some((MatcherScope::Some(definition.matcher.clone()?), rest));
    }

    Some((MatcherScope::All, arguments))
}
