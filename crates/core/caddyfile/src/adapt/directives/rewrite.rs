//! `rewrite`, `uri` and `handle_path`, and the meaning of a matcher that follows them.

use crate::adapt::condition::Condition;
use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::matcher::MatcherScope;
use crate::adapt::values::path::Paths;
use crate::adapt::values::{line, template};
use crate::document::{Directive, Word};
use twinsite_model::spec::{MatchSpec, Part, RewriteAction, RewriteSpec, Variable};

/// The placeholders for the file that a `file` matcher found.
const FOUND_FILE: [&str; 2] = ["{file_match.relative}", "{http.matchers.file.relative}"];

/// `rewrite [<matcher>] TO`.
pub(crate) fn rewrite(
    directive: &Directive,
    scope: &MatcherScope,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<RewriteSpec> {
    let ([to], None) = (arguments, &directive.block) else {
        return line::usage_error(directive, "rewrite * /PATH", notes);
    };

    let conditions = scope
        .matcher()
        .into_iter()
        .flat_map(|matcher| &matcher.alternatives);
    let file = conditions
        .flat_map(|condition| &condition.tables)
        .find_map(|table| table.file.clone());
    if FOUND_FILE.contains(&to.text.as_str())
        && let Some(file) = file
    {
        return Some(RewriteSpec {
            root: Some(file.root),
            try_files: file.try_files,
            ..RewriteSpec::default()
        });
    }

    Some(RewriteSpec {
        to: Some(template::read(to, notes)?),
        ..RewriteSpec::default()
    })
}

/// `uri [<matcher>] strip_prefix|strip_suffix|replace|path_regexp ...`.
pub(crate) fn uri(
    directive: &Directive,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<RewriteSpec> {
    let ([operation, values @ ..], None) = (arguments, &directive.block) else {
        return line::usage_error(directive, "uri strip_prefix /PREFIX", notes);
    };

    let mut rewrite = RewriteSpec::default();
    match (operation.text.as_str(), values) {
        ("strip_prefix", [prefix]) => {
            let text = template::literal(prefix, notes)?;
            return strip_prefix(&format!("/{}", text.trim_start_matches('/')), prefix, notes);
        }
        ("strip_suffix", [suffix]) => {
            rewrite.strip_suffix = Some(template::literal(suffix, notes)?);
        }
        ("replace", [find, replace, limit @ ..]) if limit.len() <= 1 => {
            rewrite.find = Some(template::literal(find, notes)?);
            rewrite.replace = Some(template::literal(replace, notes)?);
            if let Some(word) = limit
                .first()
                .filter(|word| !matches!(word.text.as_str(), "0" | "-1"))
            {
                let what = format!("`{}` is not a number of replacements", shown(&word.text));
                let limit = word.text.parse().ok();
                rewrite.limit =
                    Some(limit.or_else(|| notes.error(&word.place, what, "write 1 to 65535"))?);
            }
        }
        ("path_regexp", [regex, replace]) => {
            rewrite.regex = Some(line::regex(regex, notes)?);
            rewrite.replace = Some(template::literal(replace, notes)?);
        }
        ("strip_prefix" | "strip_suffix", _) => {
            return line::usage_error(directive, &format!("uri {} TEXT", operation.text), notes);
        }
        ("replace" | "path_regexp", _) => {
            return line::usage_error(
                directive,
                &format!("uri {} FIND REPLACEMENT", operation.text),
                notes,
            );
        }
        _ => {
            let remedy = "use strip_prefix, strip_suffix, replace or path_regexp; `rewrite * \
                 ?{query}&a=b` adds a parameter";
            return line::unknown("operation", operation, remedy, notes);
        }
    }

    Some(rewrite)
}

/// Returns the rewrite that removes a prefix. `word` is its source.
pub(crate) fn strip_prefix(
    prefix: &str,
    word: &Word,
    notes: &mut Diagnostics,
) -> Option<RewriteSpec> {
    if prefix.contains('*') {
        let what = format!(
            "Caddy takes the `*` in the prefix `{}` literally, and strips no prefix",
            shown(prefix)
        );
        let remedy =
            "write the prefix without `*`, or use `handle` with `uri path_regexp ^/a/[^/]+ \"\"`";
        return notes.error(&word.place, what, remedy);
    }

    Some(RewriteSpec {
        strip_prefix: Some(prefix.to_owned()),
        ..RewriteSpec::default()
    })
}

pub(crate) fn changes_query(rewrite: &RewriteSpec) -> bool {
    let mut parts = rewrite
        .templates()
        .flat_map(twinsite_model::spec::Template::parts);
    rewrite.find.is_some()
        || parts.any(|part| match part {
            Part::Text(text) => text.contains('?'),
            Part::Variable(variable) => *variable == Variable::OriginalUri,
        })
}

/// Translates a condition on the rewritten request into one on the client's request, whose path is
/// among `paths`.
///
/// The outer `None` means that a route cannot express it. The inner one means that it never holds.
#[allow(clippy::option_option)] // the outer `None` is an error, as in the other functions
pub(crate) fn before_rewrites(
    wanted: Condition,
    rewrites: &[RewriteSpec],
    paths: &Paths,
) -> Option<Option<Condition>> {
    if rewrites.is_empty() {
        return Some(Some(wanted));
    }

    let mut kept = wanted;
    let mut changed = Condition {
        paths: std::mem::take(&mut kept.paths),
        excluded: std::mem::take(&mut kept.excluded),
        tables: std::mem::take(&mut kept.tables),
        ..Condition::default()
    };
    if rewrites.iter().any(changes_query) {
        changed.query = std::mem::take(&mut kept.query);
    }

    if changed == Condition::default() {
        return Some(Some(kept));
    }

    if changed
        == (Condition {
            paths: changed.paths.clone(),
            ..Condition::default()
        })
    {
        if let Some(path) = rewrites.last().and_then(fixed_path) {
            return Some(changed.paths.covers(&path).then_some(kept));
        }
        if let Some(paths) = with_prefix(&changed.paths, rewrites, paths) {
            return Some(Some(Condition { paths, ..kept }));
        }
    }

    kept.tables.push(MatchSpec {
        after_rewrite: rewrites.to_vec(),
        ..changed.table()?
    });
    Some(Some(kept))
}

/// Returns the path that a rewrite gives to every request, if there is one.
fn fixed_path(rewrite: &RewriteSpec) -> Option<Paths> {
    let to = rewrite
        .to
        .as_ref()
        .filter(|to| to.is_fixed())?
        .render(|_, _| ());
    Paths::new(to.split('?').next()?)
        .ok()
        .filter(|path| path.exact().is_some() && path.glob().is_some())
}

/// Puts stripped prefixes back in front of a pattern, if every path of `paths` loses them as whole
/// segments.
fn with_prefix(wanted: &Paths, rewrites: &[RewriteSpec], paths: &Paths) -> Option<Paths> {
    let mut prefix = String::new();
    for rewrite in rewrites {
        let RewriteAction::StripPrefix(part) = rewrite.action()? else {
            return None;
        };
        prefix += part;
    }
    let is_below = Paths::new(&format!("{prefix}/*")).ok()?.covers(paths);
    Paths::new(&format!("{prefix}{wanted}"))
        .ok()
        .filter(|whole| is_below && whole.glob().is_some())
}
