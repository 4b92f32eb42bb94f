//! Parses the definition of a matcher.

use super::Matcher;
use crate::adapt::condition::Condition;
use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::directives::files;
use crate::adapt::values::path::Paths;
use crate::adapt::values::{host, line, ranges};
use crate::document::{Directive, Word};
use std::collections::BTreeMap;
use twinsite_model::spec::{MatchSpec, PathGlob, Pattern, RegexPattern, Scheme};

/// Limit on alternatives per matcher, because each becomes a route.
const ALTERNATIVES_MAX: usize = 64;
/// Limit on the nesting of `not`.
const NEGATIONS_MAX: usize = 3;

/// The parts of a matcher definition that have been parsed so far.
#[derive(Default)]
pub(super) struct ParsedMatcher {
    /// The alternative paths as written. Each is valid for a route's `path`, or for `match.paths`.
    paths: Vec<String>,
    /// The alternative addresses, in `client_ips` and `remote_ips`.
    addresses: MatchSpec,
    /// Number of enclosing `not`.
    negations: usize,
    /// Alternative patterns by header name.
    headers: BTreeMap<String, Vec<Pattern>>,
    query: BTreeMap<String, Vec<Pattern>>,
    rest: Condition,
}

/// Parses the arguments or the block that follow a matcher's name.
pub(super) fn read(
    name: &Word,
    arguments: &[Word],
    block: Option<&[Directive]>,
    notes: &mut Diagnostics,
) -> Option<Matcher> {
    ParsedMatcher::default().read(name, arguments, block, notes)
}

impl ParsedMatcher {
    fn read(
        mut self,
        name: &Word,
        arguments: &[Word],
        block: Option<&[Directive]>,
        notes: &mut Diagnostics,
    ) -> Option<Matcher> {
        let errors = notes.errors.len();
        match (arguments, block) {
            ([kind, values @ ..], _) => drop(self.add(kind, values, block, notes)),
            ([], Some(lines @ [_, ..])) => {
                for one in lines {
                    self.add(&one.name, &one.arguments, one.block.as_deref(), notes);
                }
            }
            _ => {
                let what = format!("the matcher `{}` is empty", shown(&name.text));
                return notes.error(
                    &name.place,
                    what,
                    "write `@name path /a /b`, or a block of such lines",
                );
            }
        }

        if notes.errors.len() > errors {
            return None;
        }

        self.finish(name.text.trim_start_matches('@').to_owned())
            .or_else(|| {
                let what = format!(
                    "`{}` expands to more than {ALTERNATIVES_MAX} routes",
                    shown(&name.text)
                );
                notes.error(
                    &name.place,
                    what,
                    "name fewer paths and values in one matcher",
                )
            })
    }

    fn add(
        &mut self,
        kind: &Word,
        values: &[Word],
        block: Option<&[Directive]>,
        notes: &mut Diagnostics,
    ) -> Option<()> {
        let name = kind.text.as_str();
        match name {
            "not" => return self.not(kind, values, block, notes),
            "file" => {
                let file = files::condition(values, block.unwrap_or_default(), notes)?;
                self.rest.tables.extend(Condition::of_file(file).tables);
                return Some(());
            }
            "path" | "host" | "method" | "header" | "query" | "protocol" | "path_regexp"
            | "header_regexp" | "remote_ip" | "client_ip" => {}
            _ => {
                let remedy = "say the same with path, path_regexp, host, method, header, \
                     header_regexp, query, protocol, remote_ip, client_ip, file and not; for \
                     alternatives, repeat the directive";
                return line::unknown("matcher", kind, remedy, notes);
            }
        }

        if values.is_empty() || block.is_some() {
            let what = format!("`{name}` has no value, or an unexpected block");
            return notes.error(&kind.place, what, format!("write `{name} VALUE`"));
        }
        if let Some(value) = values
            .iter()
            .find(|value| !name.ends_with("_regexp") && value.text.contains('{'))
        {
            let what = format!(
                "`{}` has a placeholder, but a route matches only fixed text",
                shown(&value.text)
            );
            return notes.error(&value.place, what, "write the literal text");
        }

        match name {
            "path" => values
                .iter()
                .try_for_each(|value| self.path(value, notes))?,
            "host" => values.iter().for_each(|value| self.host(value, notes)),
            "method" => self
                .rest
                .methods
                .extend(values.iter().map(|value| value.text.to_ascii_uppercase())),
            "header" => self.header(kind, values, notes),
            "query" => values.iter().for_each(|value| self.query(value, notes)),
            "protocol" => self.protocol(values, notes),
            "remote_ip" | "client_ip" => self.addresses(kind, values, notes),
            _ => self.regex(kind, values, notes)?,
        }

        Some(())
    }

    fn not(
        &mut self,
        kind: &Word,
        values: &[Word],
        block: Option<&[Directive]>,
        notes: &mut Diagnostics,
    ) -> Option<()> {
        if self.negations == NEGATIONS_MAX {
            let what = format!("`not` is nested more than {NEGATIONS_MAX} deep");
            return notes.error(&kind.place, what, "remove two of them");
        }
        let inner = Self {
            negations: self.negations + 1,
            ..Self::default()
        }
        .read(kind, values, block, notes)?;
        self.rest.excluded.extend(inner.alternatives);
        Some(())
    }

    /// Adds an alternative path.
    pub(super) fn path(&mut self, value: &Word, notes: &mut Diagnostics) -> Option<()> {
        let text = &value.text;
        let is_plain = Paths::new(text).is_ok();
        let problem = match PathGlob::try_from(text.clone()) {
            _ if text.contains('{') => {
                Some("a route matches only a fixed path, without a placeholder".to_owned())
            }
            Ok(_) if !is_plain && text.contains(['[', '\\']) => {
                Some("`*` is the only wildcard".to_owned())
            }
            // Such a path is matched byte for byte, which only a route's own `path` does.
            Err(problem) if !is_plain || self.negations > 0 => Some(problem.to_string()),
            _ => None,
        };
        if let Some(problem) = problem {
            let remedy = "write it as in `/health`, `/static/*`, `*.js` or `/rooms/*/files`, or \
                 use `path_regexp`";
            return notes.error(
                &value.place,
                format!("`{}`: {problem}", shown(text)),
                remedy,
            );
        }
        self.paths.push(text.clone());
        Some(())
    }

    /// `path_regexp [NAME] REGEX`, or `header_regexp [NAME] FIELD REGEX`.
    fn regex(&mut self, kind: &Word, values: &[Word], notes: &mut Diagnostics) -> Option<()> {
        let mut table = MatchSpec::default();
        match (kind.text.as_str(), values) {
            ("path_regexp", [regex] | [_, regex]) => {
                table.path_regex = Some(line::regex(regex, notes)?);
            }
            ("header_regexp", [field, regex] | [_, field, regex]) => {
                table
                    .header_regex
                    .insert(field.text.to_ascii_lowercase(), line::regex(regex, notes)?);
            }
            (name, _) => {
                let remedy = "write `path_regexp NAME REGEX`, or `header_regexp NAME FIELD REGEX`";
                return notes.error(
                    &kind.place,
                    format!("`{name}` has the wrong number of arguments"),
                    remedy,
                );
            }
        }
        self.rest.tables.push(table);
        Some(())
    }

    /// `remote_ip [forwarded] RANGE...`, or `client_ip RANGE...`.
    fn addresses(&mut self, kind: &Word, values: &[Word], notes: &mut Diagnostics) {
        match values {
            [first, words @ ..] if first.text == "forwarded" && !words.is_empty() => {
                let what = "Caddy believes any `X-Forwarded-For` here; twinsite believes only \
                     trusted proxies";
                notes.warn(
                    &first.place,
                    what,
                    "name the proxies in `servers { trusted_proxies static ... }`",
                );
                ranges::add(words, &mut self.addresses.client_ips, notes);
            }
            _ if kind.text == "client_ip" => {
                ranges::add(values, &mut self.addresses.client_ips, notes);
            }
            _ => ranges::add(values, &mut self.addresses.remote_ips, notes),
        }
    }

    fn host(&mut self, value: &Word, notes: &mut Diagnostics) {
        match host::read(&value.text) {
            Some(host) => self.rest.hosts.push(host),
            None => {
                let what = format!("`{}` is not a host name", shown(&value.text));
                notes.error::<()>(
                    &value.place,
                    what,
                    "write `example.com`, or `*.example.com` for all subdomains",
                );
            }
        }
    }

    fn header(&mut self, kind: &Word, values: &[Word], notes: &mut Diagnostics) {
        if let [name] = values
            && let Some(name) = name.text.strip_prefix('!')
            && let Ok(any) = Pattern::try_from("*".to_owned())
        {
            let headers = BTreeMap::from([(name.to_ascii_lowercase(), any)]);
            return self.rest.excluded.push(Condition {
                headers,
                ..Condition::default()
            });
        }

        let [name, value] = values else {
            let remedy = "write `header FIELD VALUE`; `*` at either end of the value is a wildcard";
            notes.error::<()>(&kind.place, "`header` needs a name and a value", remedy);
            return;
        };
        if name.text.starts_with('!') {
            let what = format!(
                "`{}` tests for an absent header, which has no value",
                shown(&name.text)
            );
            notes.error::<()>(
                &name.place,
                what,
                "remove the value, or write `not header FIELD VALUE`",
            );
            return;
        }

        match Pattern::try_from(value.text.clone()) {
            Ok(pattern) => self
                .headers
                .entry(name.text.to_ascii_lowercase())
                .or_default()
                .push(pattern),
            Err(error) => {
                let what = format!("`{}`: {error}", shown(&value.text));
                notes.error::<()>(
                    &value.place,
                    what,
                    "write `*` at the ends of the value only",
                );
            }
        }
    }

    fn query(&mut self, value: &Word, notes: &mut Diagnostics) {
        let parts = value
            .text
            .split_once('=')
            .filter(|(name, _)| !name.is_empty());
        let pattern =
            parts.map(|(name, wanted)| (name, wanted, Pattern::try_from(wanted.to_owned())));
        match pattern {
            Some((name, wanted, Ok(pattern))) if wanted == "*" || !wanted.contains('*') => {
                self.query.entry(name.to_owned()).or_default().push(pattern);
            }
            _ => {
                let what = format!("`{}` is not a parameter and its value", shown(&value.text));
                notes.error::<()>(
                    &value.place,
                    what,
                    "write `NAME=VALUE`, or `NAME=*` for any value",
                );
            }
        }
    }

    fn protocol(&mut self, values: &[Word], notes: &mut Diagnostics) {
        let wanted = match values {
            [value] if value.text == "http" => Ok(Scheme::Http),
            [value] if value.text == "https" => Ok(Scheme::Https),
            [value, ..] => Err(value),
            [] => return,
        };

        match wanted {
            Ok(scheme) if self.rest.scheme.is_none_or(|other| other == scheme) => {
                self.rest.scheme = Some(scheme);
            }
            Ok(_) => {
                let place = &values[0].place;
                notes.error::<()>(
                    place,
                    "`http` and `https` exclude each other",
                    "write one of them",
                );
            }
            Err(value) => {
                let what = format!("the protocol `{}` cannot be matched", shown(&value.text));
                notes.error::<()>(&value.place, what, "write `http` or `https`");
            }
        }
    }

    /// Returns a matcher with every combination of a path and patterns; `None` if there are too
    /// many.
    pub(super) fn finish(mut self, name: String) -> Option<Matcher> {
        if !self.addresses.is_any() {
            self.rest.tables.push(self.addresses);
        }

        let mut all = Vec::new();
        let mut globs = Vec::new();

        // A plain path gets a route of its own, unless the matcher needs a list of patterns anyway.
        let needs_list = self.paths.iter().any(|path| Paths::new(path).is_err());
        for path in &self.paths {
            match PathGlob::try_from(path.clone()) {
                Ok(glob) if needs_list => globs.push(glob),
                _ => all.push(Condition {
                    paths: Paths::new(path).ok()?,
                    ..self.rest.clone()
                }),
            }
        }

        if needs_list {
            self.rest.tables.push(MatchSpec {
                paths: globs,
                ..MatchSpec::default()
            });
        }

        if needs_list || all.is_empty() {
            all.push(self.rest);
        }

        for (name, patterns) in &self.headers {
            all = product(&all, patterns, |one, pattern| {
                one.tables.extend(exact_case(name, &pattern));
                one.headers.insert(name.clone(), pattern);
            })?;
        }

        for (name, patterns) in &self.query {
            all = product(&all, patterns, |one, pattern| {
                one.query.insert(name.clone(), pattern);
            })?;
        }

        let only_path = if self.paths.len() == 1 {
            self.paths.pop()
        } else {
            None
        };
        (all.len() <= ALTERNATIVES_MAX).then_some(Matcher {
            alternatives: all,
            only_path,
            name,
        })
    }
}

/// Returns the condition that a header also has the pattern's case, as Caddy demands. A route's
/// `headers` alone would accept a secret in any case.
fn exact_case(header: &str, pattern: &Pattern) -> Option<MatchSpec> {
    // The protocols that define these headers ignore case in their values.
    let ignores_case = ["accept", "connection", "content-type", "host", "upgrade"];
    let written = String::from(pattern.clone());
    if ignores_case.contains(&header) || !written.contains(|it: char| it.is_ascii_alphabetic()) {
        return None;
    }

    let start = if written.starts_with('*') { "" } else { "^" };
    let end = if written.ends_with('*') { "" } else { "$" };
    let text = regex_lite::escape(written.trim_matches('*'));
    let regex = RegexPattern::try_from(format!("{start}{text}{end}")).ok()?;
    Some(MatchSpec {
        header_regex: BTreeMap::from([(header.to_owned(), regex)]),
        ..MatchSpec::default()
    })
}

fn product(
    all: &[Condition],
    patterns: &[Pattern],
    put: impl Fn(&mut Condition, Pattern),
) -> Option<Vec<Condition>> {
    if all.len() * patterns.len() > ALTERNATIVES_MAX {
        return None;
    }

    let mut product = Vec::new();
    for base in all {
        for pattern in patterns {
            let mut one = base.clone();
            put(&mut one, pattern.clone());
            product.push(one);
        }
    }

    Some(product)
}
