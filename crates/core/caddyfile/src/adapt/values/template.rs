//! Translates Caddy's placeholders into twinsite's template variables.

use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::document::Word;
use twinsite_model::spec::{Template, TemplateError};

/// Converts a word into a template.
pub(crate) fn read(word: &Word, notes: &mut Diagnostics) -> Option<Template> {
    convert(word, notes, str::parse)
}

/// Converts a word into the template of a response body, which may have several lines.
pub(crate) fn body(word: &Word, notes: &mut Diagnostics) -> Option<Template> {
    convert(word, notes, Template::of_body)
}

fn convert(
    word: &Word,
    notes: &mut Diagnostics,
    parse: fn(&str) -> Result<Template, TemplateError>,
) -> Option<Template> {
    let mut written = String::new();
    let mut rest = word.text.as_str();

    while let Some(at) = rest.find(['\\', '{', '}']) {
        written += &rest[..at];
        rest = &rest[at..];

        if let Some(after) = rest.strip_prefix("\\{") {
            written += "{{";
            rest = after;
        } else if let Some(after) = rest.strip_prefix("\\}") {
            written += "}}";
            rest = after;
        } else if let Some((name, after)) =
            placeholder(rest).filter(|(name, _)| !is_group(&written, name))
        {
            let Some(variable) = variable(name) else {
                let what = format!("there is no placeholder `{{{}}}` here", shown(name));
                let remedy = match name.strip_prefix("env.") {
                    Some(name) => &format!(
                        "write `{{${}}}`, which `adapt` expands from its own environment",
                        shown(name)
                    ),
                    None => {
                        "use {host}, {hostport}, {uri}, {path}, {query}, {method}, {scheme}, \
                         {port}, {remote_host}, {client_ip}, {header.NAME}, {query.NAME}, \
                         {re.NAME.NUMBER} or {upstream_hostport}; write `\\{` for a literal \
                         brace"
                    }
                };
                return notes.error(&word.place, what, remedy);
            };
            written += &format!("{{{variable}}}");
            rest = after;
        } else {
            let brace = &rest[..1];
            written += brace;
            if brace != "\\" {
                written += brace;
            }
            rest = &rest[1..];
        }
    }

    written += rest;
    parse(&written)
        .map_err(|error| {
            let what = format!("`{}` cannot be written here: {error}", shown(&word.text));
            notes.error::<()>(&word.place, what, "write a shorter text, in one line")
        })
        .ok()
}

/// Returns the text of a word that must have no placeholder.
pub(crate) fn literal(word: &Word, notes: &mut Diagnostics) -> Option<String> {
    let template = read(word, notes)?;
    if !template.is_fixed() {
        let what = format!(
            "`{}` has a placeholder, but this setting takes only fixed text",
            shown(&word.text)
        );
        return notes.error(
            &word.place,
            what,
            "write the literal text, with a `handle` block for each case",
        );
    }
    Some(template.render(|_, _| ()))
}

/// Whether `{name}` after this text is a group in the replacement for a regular expression, as in
/// `${1}`.
fn is_group(before: &str, name: &str) -> bool {
    before.ends_with('$') && variable(name).is_none()
}

/// Splits a leading `{name}` into the name and the rest. Braces that do not enclose a valid name
/// are literal, as in `{"a": 1}`.
fn placeholder(text: &str) -> Option<(&str, &str)> {
    let (name, after) = text.strip_prefix('{')?.split_once('}')?;
    let is_name =
        |c: char| c.is_alphanumeric() || matches!(c, '.' | '_' | '-' | '$' | '>' | '[' | ']' | '/');
    (!name.is_empty() && name.chars().all(is_name)).then_some((name, after))
}

/// Maps a short or long placeholder to a template variable.
fn variable(placeholder: &str) -> Option<String> {
    let long = placeholder.strip_prefix("http.request.");
    if let Some(name) = placeholder
        .strip_prefix("header.")
        .or_else(|| long?.strip_prefix("header."))
    {
        return Some(format!("header.{name}"));
    }
    if let Some(name) = placeholder
        .strip_prefix("query.")
        .or_else(|| long?.strip_prefix("uri.query."))
    {
        return Some(format!("query.{name}"));
    }

    if let Some(capture) = placeholder
        .strip_prefix("re.")
        .or_else(|| placeholder.strip_prefix("http.regexp."))
    {
        return Some(format!(
            "re.{}",
            capture.rsplit('.').next()?.parse::<u8>().ok()?
        ));
    }

    let variable = match placeholder {
        "upstream_hostport"
        | "http.reverse_proxy.upstream.hostport"
        | "http.reverse_proxy.upstream.address" => "upstream",
        "orig_uri" | "http.request.orig_uri" => "original_uri",
        "orig_path" | "http.request.orig_uri.path" => "original_path",
        "orig_query" | "http.request.orig_uri.query" => "original_query",
        "host" | "hostport" | "uri" | "path" | "query" | "method" | "scheme" | "port"
        | "client_ip" => placeholder,
        "remote_host" => "remote_ip",
        "uuid" => "request_id",
        "http.vars.client_ip" => "client_ip",
        _ => match long? {
            "host" => "host",
            "hostport" => "hostport",
            "uri" => "uri",
            "uri.path" => "path",
            "uri.query" => "query",
            "method" | "orig_method" => "method",
            "scheme" => "scheme",
            "port" | "local.port" => "port",
            "remote.host" => "remote_ip",
            "uuid" => "request_id",
            _ => return None,
        },
    };
    Some(variable.to_owned())
}
