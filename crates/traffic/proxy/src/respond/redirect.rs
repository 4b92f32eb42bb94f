//! Builds the target of a redirect. A value from the request stays within the part of the URL where
//! the template has it.

use crate::route::match_input::MatchInput;
use crate::route::rewrite::{in_path, in_query};
use http::HeaderValue;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use twinsite_model::spec::{Part, Template, Variable};

/// Characters that browsers drop from a URL, or take for a slash.
const MISREAD: &AsciiSet = &CONTROLS.add(b' ').add(b'\\');
/// Characters that could end a host name.
const NOT_IN_HOST: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b':')
    .remove(b'[')
    .remove(b']');

/// Returns the `Location`; `None` if it is empty.
pub(crate) fn location(template: &Template, input: &MatchInput<'_>) -> Option<HeaderValue> {
    let names_host =
        matches!(template.parts().first(), Some(Part::Text(text)) if text.starts_with("//"));
    let mut target = template.render(|variable, before| {
        let value = input.value(variable);
        let encoded = match (variable, template.parts()) {
            // The operator lets the request name the whole target.
            (Variable::Parameter(_) | Variable::Header(_), [_]) => value,
            _ => encode(variable, value, before),
        };
        before.extend(utf8_percent_encode(&encoded, MISREAD));
    });

    // Browsers take `//a` for the host `a`, which only the template may choose.
    if target.starts_with("//") && !names_host {
        target = format!("/{}", target.trim_start_matches('/'));
    }

    HeaderValue::try_from(target)
        .ok()
        .filter(|target| !target.is_empty())
}

/// Encodes a value for its place after the text `before`.
///
/// Paths, URIs and regex groups are encoded already, and pass unchanged.
fn encode(variable: &Variable, value: String, before: &str) -> String {
    // In the fragment or the query, a value can no longer change the host.
    if before.contains('#') {
        return in_path(variable, &value);
    }
    if before.contains('?') {
        return in_query(variable, &value);
    }

    // These values are arbitrary text from the client, and could redirect to another host. Others,
    // such as the host and the path, already have the syntax of their part of a URL. `location`
    // handles a path that begins with `//`. An empty value must not get the slash that is added
    // below.
    let is_chosen_freely = matches!(
        variable,
        Variable::Parameter(_)
            | Variable::Header(_)
            | Variable::Capture(_)
            | Variable::Query
            | Variable::OriginalQuery
    );
    if !is_chosen_freely || value.is_empty() {
        return value;
    }

    // `before` may end within the host, as `https://a.` does. The value may then fill a label or
    // the port, but must not extend a complete host name.
    let open_host = before
        .split_once("//")
        .filter(|(scheme, host)| !scheme.contains('/') && !host.contains('/'));
    match open_host {
        Some((_, host)) if host.is_empty() || host.ends_with(['.', '-', ':']) => {
            utf8_percent_encode(&value, NOT_IN_HOST).to_string()
        }
        // The slash ends the host, so that `.evil.example` cannot be appended to its name.
        Some(_) if !value.starts_with('/') => format!("/{}", in_path(variable, &value)),
        // Before the first slash, a colon would turn the value into a scheme, as in
        // `https://evil.example`. Headers are exempt, so that `{header.Origin}/a` works: a crafted
        // link cannot set them.
        None if !before.contains('/') && !matches!(variable, Variable::Header(_)) => {
            in_path(variable, &value).replace(':', "%3A")
        }
        _ => in_path(variable, &value),
    }
}
