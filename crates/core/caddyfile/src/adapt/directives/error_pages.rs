//! `handle_errors`: runs its directives for each error status, and collects the distinct pages.

use super::files::{self, missing_root};
use super::headers::{self, HeaderChanges, HeaderSide};
use super::response;
use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::unsupported::ORDER;
use crate::adapt::values::{line, template};
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use twinsite_model::spec::{ErrorPageSpec, StatusPattern, Template};

const ERRORS: Range<u16> = 400..600;
const STATUS: [&str; 2] = ["{err.status_code}", "{http.error.status_code}"];
const REASON: [&str; 2] = ["{err.status_text}", "{http.error.status_text}"];
const MATCHER_REMEDY: &str = "select by status, as in `handle_errors 404 5xx {`, or `@name \
     expression {err.status_code} in [502, 503]`";

type Statuses = BTreeSet<u16>;

/// The pages of one `handle_errors`.
#[derive(Debug)]
pub(crate) struct ErrorPages {
    place: SourceLocation,
    /// Whether the block names no status. Caddy tries such a block last.
    is_fallback: bool,
    /// A relative `file` lies below the root of the site.
    pages: Vec<ErrorPageSpec>,
}

/// The settings that the directives so far have made for some statuses.
#[derive(Clone, Default, PartialEq)]
struct Draft {
    page: ErrorPageSpec,
    root: PathBuf,
    path: Option<String>,
    is_complete: bool,
}

/// `handle_errors [STATUS...] { ... }`.
pub(crate) fn read(directive: &Directive, notes: &mut Diagnostics) -> Option<ErrorPages> {
    let Some(lines) = &directive.block else {
        return line::usage_error(directive, "handle_errors 5xx { ... }", notes);
    };

    let mut all = ErrorPageSpec::default();
    for word in &directive.arguments {
        let pattern = StatusPattern::try_from(word.text.clone()).ok();
        all.on.push(
            pattern.or_else(|| {
                line::unknown("status", word, "write it as in `404` or `5xx`", notes)
            })?,
        );
    }

    let statuses: Statuses = ERRORS.filter(|status| all.is_for(*status)).collect();
    let mut drafts = vec![(statuses.clone(), Draft::default())];
    run(lines, &statuses, BTreeMap::new(), &mut drafts, notes);
    let complete = drafts.into_iter().filter(|(_, draft)| draft.is_complete);
    let mut covered = Statuses::new();
    let mut complete: Vec<_> = complete.collect();
    complete.sort_by_key(|(statuses, _)| statuses.len());

    let pages = complete.into_iter().map(|(own, draft)| {
        covered.extend(&own);
        ErrorPageSpec {
            on: patterns(&own, &covered),
            ..draft.page
        }
    });
    Some(ErrorPages {
        place: directive.name.place.clone(),
        is_fallback: all.on.is_empty(),
        pages: pages.collect(),
    })
}

/// Returns the shortest patterns for a page. `covered` has its own statuses, and those of earlier
/// pages.
fn patterns(own: &Statuses, covered: &Statuses) -> Vec<StatusPattern> {
    let is_whole = |class: u16| covered.range(class * 100..(class + 1) * 100).count() == 100;
    let name = |status: &u16| {
        if is_whole(status / 100) {
            format!("{}xx", status / 100)
        } else {
            status.to_string()
        }
    };
    let names: BTreeSet<_> = own.iter().map(name).collect();
    names
        .into_iter()
        .filter_map(|name| name.try_into().ok())
        .collect()
}

/// Runs a block for these statuses.
fn run<'d>(
    lines: &'d [Directive],
    within: &Statuses,
    mut named: BTreeMap<&'d str, Statuses>,
    drafts: &mut Vec<(Statuses, Draft)>,
    notes: &mut Diagnostics,
) {
    let (matchers, mut lines): (Vec<_>, Vec<_>) =
        lines.iter().partition(|one| one.name.text.starts_with('@'));
    for one in matchers {
        let statuses =
            matcher(one).or_else(|| line::unknown("matcher", &one.name, MATCHER_REMEDY, notes));
        named.insert(&one.name.text, statuses.unwrap_or_default());
    }

    let has_matcher = |one: &Directive| {
        one.arguments
            .first()
            .is_some_and(|word| word.text.starts_with('@'))
    };
    lines.sort_by_key(|one| {
        (
            ORDER.iter().position(|name| *name == one.name.text),
            !has_matcher(one),
        )
    });

    let mut taken = BTreeMap::<&str, Statuses>::new();
    for one in lines {
        let name = one.name.text.as_str();
        let (mut statuses, arguments) = match one.arguments.as_slice() {
            all @ [_] if matches!(name, "root" | "rewrite") => (within.clone(), all),
            [first, rest @ ..] if first.text == "*" => (within.clone(), rest),
            [first, rest @ ..] if first.text.starts_with(['@', '/']) => {
                let known = named
                    .get(&*first.text)
                    .or_else(|| line::unknown("matcher", first, MATCHER_REMEDY, notes));
                (known.map(|known| known & within).unwrap_or_default(), rest)
            }
            all => (within.clone(), all),
        };

        if matches!(name, "handle" | "rewrite" | "root") {
            let taken = taken.entry(name).or_default();
            statuses.retain(|status| taken.insert(*status));
        }

        if name == "handle" {
            run(
                one.block.as_deref().unwrap_or_default(),
                &statuses,
                named.clone(),
                drafts,
                notes,
            );
            continue;
        }

        for (own, mut draft) in std::mem::take(drafts) {
            let (chosen, others): (Statuses, Statuses) = own
                .iter()
                .partition(|status| statuses.contains(status) && !draft.is_complete);
            drafts.extend((!others.is_empty()).then(|| (others, draft.clone())));
            if !chosen.is_empty() {
                draft.apply(one, arguments, notes);
                drafts.push((chosen, draft));
            }
        }
    }
}

/// Returns the statuses of a matcher whose expression compares only the status.
fn matcher(definition: &Directive) -> Option<Statuses> {
    let words = match (definition.arguments.as_slice(), definition.block.as_deref()) {
        ([], Some([only])) if only.name.text == "expression" => only.arguments.as_slice(),
        ([first, rest @ ..], None) if first.text == "expression" => rest,
        (all @ [_], None) => all,
        _ => return None,
    };
    let text: String = words
        .iter()
        .flat_map(|word| word.text.split_whitespace())
        .collect();

    let all_of = |text: &str| {
        text.split("&&")
            .try_fold(ERRORS.collect::<Statuses>(), |all, term| {
                Some(&all & &comparison(term)?)
            })
    };
    text.split("||")
        .try_fold(Statuses::new(), |any, text| Some(&any | &all_of(text)?))
}

fn comparison(term: &str) -> Option<Statuses> {
    let rest = STATUS
        .into_iter()
        .find_map(|name| term.strip_prefix(name))?;
    if let Some(list) = rest.strip_prefix("in[") {
        return list
            .strip_suffix(']')?
            .split(',')
            .map(|status| status.parse().ok())
            .collect();
    }

    let (operator, number) = rest.split_at(rest.find(|c: char| c.is_ascii_digit())?);
    let holds: fn(&u16, &u16) -> bool = match operator {
        "==" => u16::eq,
        "!=" => u16::ne,
        "<" => u16::lt,
        "<=" => u16::le,
        ">" => u16::gt,
        ">=" => u16::ge,
        _ => return None,
    };
    let number = number.parse().ok()?;
    Some(ERRORS.filter(|status| holds(status, &number)).collect())
}

impl Draft {
    fn apply(
        &mut self,
        one: &Directive,
        arguments: &[Word],
        notes: &mut Diagnostics,
    ) -> Option<()> {
        let place = &one.name.place;
        match (one.name.text.as_str(), arguments) {
            ("root", [root]) => self.root = files::root(root, notes)?,
            ("rewrite", [path]) => {
                self.path = Some(template::literal(&with_page_variables(path), notes)?);
            }
            ("header", _) => {
                let changes = HeaderChanges::read(
                    place,
                    arguments,
                    one.block.as_deref(),
                    HeaderSide::Answer,
                    notes,
                )?;
                let edits = headers::combine([&changes], notes)?;
                if !edits.remove.is_empty() || !edits.replace.is_empty() {
                    notes.warn(
                        place,
                        "an error page can only set headers",
                        "remove or replace headers in the site's own `header`",
                    );
                }

                for (name, value) in edits.default.into_iter().chain(edits.set).chain(edits.add) {
                    self.page.headers.insert(name, fixed(&value, place, notes)?);
                }
            }
            ("encode", _) => notes.note(
                place,
                "the site's own `encode` applies to error pages",
                "remove it",
            ),
            ("redir", _) => {
                let redirect = response::redirect(one, arguments, notes)?;
                self.page.headers.insert(
                    "Location".to_owned().try_into().ok()?,
                    fixed(&redirect.to, place, notes)?,
                );
                self.page.status = Some(redirect.status);
                self.is_complete = true;
            }
            ("respond", _) => {
                let arguments = match arguments {
                    [_, status] if STATUS.contains(&&*status.text) => &arguments[..1],
                    all => all,
                };
                let words: Vec<_> = arguments.iter().map(with_page_variables).collect();
                let respond = response::respond(one, &words, notes)?;
                self.page.status = words
                    .last()
                    .and_then(|word| word.text.parse().ok())
                    .filter(|it| *it == respond.status);
                self.page.body = fixed(&respond.body, place, notes)?;
                self.is_complete = true;
            }
            ("file_server", []) => self.serve_file(one, notes)?,
            (name, _) => {
                let what = format!(
                    "this use of `{}` is not supported in `handle_errors`",
                    shown(name)
                );
                return notes.error(
                    place,
                    what,
                    "use `respond`, `redir`, or `rewrite * /PAGE.html` with `file_server`",
                );
            }
        }
        Some(())
    }

    fn serve_file(&mut self, server: &Directive, notes: &mut Diagnostics) -> Option<()> {
        for one in server.block.iter().flatten() {
            match one.name.text.as_str() {
                "root" => {
                    self.root = files::root(line::one(one, "root /DIRECTORY", notes)?, notes)?;
                }
                "status" => {
                    self.page.status = Some(
                        line::number(one, "status 503", notes)?
                            .try_into()
                            .unwrap_or(u16::MAX),
                    );
                }
                _ => {
                    return line::unknown(
                        "option",
                        &one.name,
                        "remove it; an error page takes `root` and `status`",
                        notes,
                    );
                }
            }
        }

        let Some(path) = &self.path else {
            notes.warn(
                &server.name.place,
                "an error without a `rewrite` keeps twinsite's own page",
                "write `rewrite * /PAGE.html`",
            );
            return None;
        };

        let index = if path.ends_with('/') {
            "index.html"
        } else {
            ""
        };
        self.page.file = Some(format!(
            "{}{index}",
            self.root.join(path.trim_start_matches('/')).display()
        ));
        self.is_complete = true;
        Some(())
    }
}

/// Turns Caddy's placeholders for the error into the literal text `{status}` and `{reason}`.
fn with_page_variables(word: &Word) -> Word {
    let text = STATUS.into_iter().fold(word.text.clone(), |text, name| {
        text.replace(name, r"\{status\}")
    });
    Word {
        text: REASON
            .into_iter()
            .fold(text, |text, name| text.replace(name, r"\{reason\}")),
        ..word.clone()
    }
}

fn fixed(text: &Template, place: &SourceLocation, notes: &mut Diagnostics) -> Option<String> {
    if !text.is_fixed() {
        return notes.error(
            place,
            "an error page cannot show values of the request",
            "remove the placeholder",
        );
    }
    Some(text.render(|_, _| ()))
}

/// Returns the pages of a route, in the order in which they are tried.
pub(crate) fn of_route(
    blocks: &[&ErrorPages],
    root: Option<&Path>,
    notes: &mut Diagnostics,
) -> Option<Vec<ErrorPageSpec>> {
    let mut blocks = blocks.to_vec();
    let mut pages = Vec::new();
    blocks.sort_by_key(|block| block.is_fallback);
    for block in blocks {
        for mut page in block.pages.clone() {
            if let Some(file) = page.file.as_mut().filter(|file| !file.starts_with('/')) {
                *file = root
                    .or_else(|| missing_root(&block.place, notes))?
                    .join(&*file)
                    .display()
                    .to_string();
            }
            pages.push(page);
        }
    }
    Some(pages)
}
