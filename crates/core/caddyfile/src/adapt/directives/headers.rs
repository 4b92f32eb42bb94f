//! Parses header edits: `header`, `request_header`, `header_up` and `header_down`.

mod combined;

pub(crate) use combined::{
    CACHE_CONTROL, combine, combine_for_upstream, combine_with_upstream, in_response_order,
};

use super::rewrite;
use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::values::{line, template};
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use std::mem;
use twinsite_model::spec::{HeaderName, RegexPattern, RewriteSpec, Template, Variable};

/// Selects request headers or response headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeaderSide {
    Request,
    Answer,
}

/// An operation on a header. Within one directive, Caddy applies them in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
enum HeaderOp {
    Add(Template),
    Set(Template),
    /// Sets the value that twinsite sets anyway.
    LeftToTwinsite,
    Remove,
    Replace(RegexPattern, Template),
    /// Sets the header if the response lacks it.
    Default(Template),
}

/// The header edits of one directive.
#[derive(Debug, Clone)]
pub(crate) struct HeaderChanges {
    place: SourceLocation,
    list: Vec<(HeaderName, HeaderOp)>,
    /// Whether the edits apply when the response is sent, not before the handler runs.
    pub(crate) is_deferred: bool,
}

impl HeaderChanges {
    pub(crate) fn none(place: &SourceLocation) -> Self {
        Self {
            place: place.clone(),
            list: Vec::new(),
            is_deferred: false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Whether a line names this header, which is given in lower case.
    pub(crate) fn changes(&self, name: &str) -> bool {
        self.list.iter().any(|(other, _)| other.as_str() == name)
    }

    /// Reads `FIELD VALUE` of a line, or the lines of a block.
    pub(crate) fn read(
        place: &SourceLocation,
        arguments: &[Word],
        block: Option<&[Directive]>,
        of: HeaderSide,
        notes: &mut Diagnostics,
    ) -> Option<Self> {
        let mut changes = Self::none(place);
        match (arguments, block) {
            ([field, values @ ..], None) => changes.line(field, values, of, notes),
            ([], Some(lines)) if of == HeaderSide::Answer => {
                for line in lines {
                    changes.line_of_block(line, notes);
                }
            }
            _ => {
                let remedy = match of {
                    HeaderSide::Request => {
                        "write `request_header FIELD VALUE`, one line for each header"
                    }
                    HeaderSide::Answer => "write `header FIELD VALUE`, or a block of such lines",
                };
                return notes.error(
                    place,
                    "the headers are missing, or are in an unsupported form",
                    remedy,
                );
            }
        }
        changes.put_in_order();
        Some(changes)
    }

    fn line_of_block(&mut self, line: &Directive, notes: &mut Diagnostics) {
        let place = &line.name.place;
        match line.name.text.as_str() {
            "defer" if line.arguments.is_empty() && line.block.is_none() => self.is_deferred = true,
            "match" => {
                let remedy = "change the headers of all responses of the route";
                notes.error::<()>(
                    place,
                    "`match` tests the response, which a route cannot do",
                    remedy,
                );
            }
            _ if line.block.is_some() => {
                notes.error::<()>(place, "a header takes no block", "write `FIELD VALUE`");
            }
            _ => self.line(&line.name, &line.arguments, HeaderSide::Answer, notes),
        }
    }

    /// `[+|-|>|?]FIELD [VALUE]`, or `FIELD FIND REPLACEMENT`.
    pub(crate) fn line(
        &mut self,
        field: &Word,
        values: &[Word],
        of: HeaderSide,
        notes: &mut Diagnostics,
    ) {
        let Some((name, what)) = self.change(field, values, of, notes) else {
            return;
        };

        let is_same = |(other, done): &(HeaderName, HeaderOp)| {
            *other == name && mem::discriminant(done) == mem::discriminant(&what)
        };
        if matches!(what, HeaderOp::Set(_) | HeaderOp::Default(_)) && self.list.iter().any(is_same)
        {
            let problem = format!(
                "`{}` is written twice, and only the last value applies",
                shown(&field.text)
            );
            notes.warn(&field.place, problem, "write it once");
        }
        self.list.push((name, what));
    }

    /// Sorts the edits in the order of [`HeaderOp`]. A caller that adds them line by line calls
    /// this after the last line.
    pub(crate) fn put_in_order(&mut self) {
        self.list.sort_by_key(|(_, what)| match what {
            HeaderOp::Add(_) => 0,
            HeaderOp::Set(_) | HeaderOp::LeftToTwinsite => 1,
            HeaderOp::Remove => 2,
            HeaderOp::Replace(..) => 3,
            HeaderOp::Default(_) => 4,
        });
    }

    /// Keeps the meaning of the placeholders although a rewrite follows. A route evaluates them
    /// after all its rewrites.
    pub(crate) fn precede(
        &mut self,
        rewrite: &RewriteSpec,
        is_first: bool,
        notes: &mut Diagnostics,
    ) {
        let mut is_lost = false;
        if !self.is_deferred {
            for (_, what) in &mut self.list {
                let (HeaderOp::Add(value) | HeaderOp::Set(value) | HeaderOp::Replace(_, value)) =
                    what
                else {
                    continue;
                };

                value.change_variables(|variable| match variable {
                    Variable::Uri if is_first => *variable = Variable::OriginalUri,
                    Variable::Path if is_first => *variable = Variable::OriginalPath,
                    Variable::Query if is_first => *variable = Variable::OriginalQuery,
                    Variable::Uri | Variable::Path => is_lost = true,
                    Variable::Query | Variable::Parameter(_) => {
                        is_lost |= rewrite::changes_query(rewrite);
                    }
                    _ => {}
                });
            }
        }

        if is_lost {
            let what = "a later rewrite changes the value of a placeholder in this header";
            let remedy = "use `{http.request.orig_uri}`, or set the header after the last \
                 rewrite, in a `route` block";
            notes.error::<()>(&self.place, what, remedy);
        }
    }

    fn change(
        &mut self,
        field: &Word,
        values: &[Word],
        of: HeaderSide,
        notes: &mut Diagnostics,
    ) -> Option<(HeaderName, HeaderOp)> {
        let (sign, name) = match field.text.split_at_checked(1) {
            Some((sign @ ("+" | "-" | "?" | ">"), name)) => (sign, name),
            _ => ("", field.text.as_str()),
        };
        if sign == "?" && of == HeaderSide::Request {
            let remedy = "write `@absent header !FIELD`, and `request_header @absent FIELD VALUE`";
            return notes.error(
                &field.place,
                "Caddy has a default value only for a response header",
                remedy,
            );
        }

        let is_for_upgrades = ["connection", "upgrade"]
            .iter()
            .any(|it| name.eq_ignore_ascii_case(it));
        if is_for_upgrades && of == HeaderSide::Request && sign.is_empty() {
            let what = format!(
                "`{}` is not needed, because twinsite forwards upgrades by itself; it was omitted",
                shown(name)
            );
            notes.note(&field.place, what, "remove the line");
            return None;
        }

        let name = header_name(name, field, notes)?;
        if sign == "-" && of == HeaderSide::Request && name.as_str() == "host" {
            // Caddy sends the upstream's address for a missing host.
            return Some((name, HeaderOp::Set("{upstream}".parse().ok()?)));
        }

        if sign == "-" {
            self.is_deferred |= of == HeaderSide::Answer;
            return match values {
                [] => Some((name, HeaderOp::Remove)),
                [value, ..] => {
                    let what = "a removed header takes no value";
                    notes.error(&value.place, what, "remove the value, or the `-`")
                }
            };
        }

        self.is_deferred |= sign == ">" && of == HeaderSide::Answer;
        let value = match values {
            [value] if !value.text.is_empty() => value,
            [] | [_] => {
                let what = format!(
                    "Caddy sends `{}` with an empty value; twinsite sends no empty header",
                    shown(&field.text)
                );
                notes.warn(
                    &field.place,
                    what,
                    "write a value, or `-` before the name to remove the header",
                );
                return matches!(sign, "" | ">").then_some((name, HeaderOp::Remove));
            }
            [find, replacement] if matches!(sign, "" | ">") => {
                return Some((
                    name,
                    HeaderOp::Replace(
                        line::regex(find, notes)?,
                        template::read(replacement, notes)?,
                    ),
                ));
            }
            [.., last] => {
                let remedy = "write the value in quotation marks if it has spaces";
                return notes.error(
                    &last.place,
                    format!("`{}` has too many values", shown(&field.text)),
                    remedy,
                );
            }
        };

        let value = template::read(value, notes)?;
        if of == HeaderSide::Answer && is_forwarding_header(name.as_str()) {
            let what = format!(
                "`{name}` is set on answers here, which only shows clients their own data; it \
                 was omitted"
            );
            let remedy = "remove it, or write `header_up` in `reverse_proxy` if it was meant \
                 for the upstream; twinsite sends X-Forwarded-For, -Proto, -Host, -Port and \
                 X-Real-IP to upstreams automatically";
            notes.note(&field.place, what, remedy);
            return None;
        }

        if of == HeaderSide::Request && sign != "+" && is_ours(name.as_str(), &value.to_string()) {
            return Some((name, HeaderOp::LeftToTwinsite));
        }

        let what = match sign {
            "+" => HeaderOp::Add(value),
            "?" => HeaderOp::Default(value),
            _ => HeaderOp::Set(value),
        };
        Some((name, what))
    }
}

fn header_name(name: &str, field: &Word, notes: &mut Diagnostics) -> Option<HeaderName> {
    if name.contains('*') {
        let what = format!("`{}` matches several headers", shown(&field.text));
        return notes.error(&field.place, what, "name each header");
    }

    HeaderName::try_from(name.to_owned())
        .map_err(|error| {
            notes.error::<()>(
                &field.place,
                error.to_string(),
                "write a name as in `X-Real-IP`",
            )
        })
        .ok()
}

/// Whether a proxy uses this header to identify the client to an upstream.
fn is_forwarding_header(name: &str) -> bool {
    name.starts_with("x-forwarded-") || matches!(name, "x-real-ip" | "forwarded")
}

/// Whether twinsite already sets this request header to this value.
fn is_ours(name: &str, value: &str) -> bool {
    match name {
        "x-real-ip" => value == "{client_ip}",
        "x-forwarded-proto" => value == "{scheme}",
        "x-forwarded-host" | "host" => value == "{hostport}",
        "x-forwarded-port" => value == "{port}",
        _ => false,
    }
}
