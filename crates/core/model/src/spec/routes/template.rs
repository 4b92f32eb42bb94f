//! Text with variables in it, as in `https://{host}{uri}`.
//!
//! A route in `cluster.toml` uses such templates, for example in redirects, headers and fixed
//! responses. The proxy fills in the variables for each request.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The longest text, in bytes.
const BYTES_MAX: usize = 8 * 1024;

/// Text with variables. Literal braces are doubled: `{{` and `}}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Template {
    parts: Vec<Part>,
}

/// A piece of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// Literal text.
    Text(String),
    /// A variable, replaced by a value from the request.
    Variable(Variable),
}

/// A property of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Variable {
    /// The requested host, without port.
    Host,
    /// The requested host, with its port if the request has one.
    HostPort,
    /// Path and query.
    Uri,
    Path,
    /// The query without `?`.
    Query,
    /// The method, such as `GET`.
    Method,
    /// The client's scheme: `http` or `https`.
    Scheme,
    /// The port at which the request came in.
    Port,
    /// The client's address, as trusted proxies report it, or else the connection's peer address.
    ClientIp,
    /// The connection's peer address.
    RemoteIp,
    /// The id by which the proxy identifies the request.
    RequestId,
    /// A request header, as in `{header.User-Agent}`; empty if absent. The name is stored in lower
    /// case.
    Header(String),
    /// A parameter of the query, `{query.roomId}`, decoded.
    Parameter(String),
    /// Path and query before any rewrite.
    OriginalUri,
    /// The path before any rewrite.
    OriginalPath,
    /// The query before any rewrite.
    OriginalQuery,
    /// A group of the route's `path_regex`, as in `{re.1}`.
    Capture(u8),
    /// The address of the upstream that gets the request. Only header edits have it.
    Upstream,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// `{` without `}`.
    #[error("a variable begins with `{{` and does not end; write `}}`, or `{{{{` for a brace")]
    WithoutEnd,
    /// `}` without `{`.
    #[error("`}}` ends no variable; write `}}}}` for a brace")]
    WithoutBegin,
    /// An unknown variable name.
    #[error(
        "there is no variable `{{{0}}}`; the variables are host, hostport, uri, path, query, \
         method, scheme, port, client_ip, remote_ip, request_id, header.NAME, query.NAME, \
         original_uri, original_path, original_query, re.NUMBER and upstream"
    )]
    Unknown(String),
    /// A control character, which could terminate a header.
    #[error("it contains the control character {0:?}")]
    Control(char),
    /// The template exceeds the size limit.
    #[error("it is longer than {BYTES_MAX} bytes")]
    TooLong,
}

impl Template {
    /// Returns the parts, in order.
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// Whether the template has no variables.
    pub fn is_fixed(&self) -> bool {
        self.parts.iter().all(|part| matches!(part, Part::Text(_)))
    }

    /// Returns the texts before and after the request's path, if this target has the form
    /// `/before{path}after`. It may have any query.
    pub fn text_around_path(&self) -> Option<(&str, &str)> {
        let (before, rest) = match self.parts.as_slice() {
            [Part::Text(text), ..] if text.starts_with('?') => return Some(("", "")),
            [Part::Text(text), rest @ ..] => (text.as_str(), rest),
            rest => ("", rest),
        };
        let [Part::Variable(Variable::Path | Variable::Uri), rest @ ..] = rest else {
            return None;
        };

        let after = match rest {
            [] => "",
            [Part::Text(text), ..] if let Some((after, _)) = text.split_once('?') => after,
            [Part::Text(text)] => text,
            _ => return None,
        };
        (!before.contains('?')).then_some((before, after))
    }

    /// Whether this target has the same path for every request.
    pub fn has_fixed_path(&self) -> bool {
        match self.parts.as_slice() {
            [Part::Text(text), rest @ ..] if !text.starts_with('?') => {
                rest.is_empty() || text.contains('?')
            }
            _ => false,
        }
    }

    /// Returns the variables, in order.
    pub fn variables(&self) -> impl Iterator<Item = &Variable> {
        self.parts.iter().filter_map(|part| match part {
            Part::Variable(variable) => Some(variable),
            Part::Text(_) => None,
        })
    }

    pub fn change_variables(&mut self, mut change: impl FnMut(&mut Variable)) {
        for part in &mut self.parts {
            if let Part::Variable(variable) = part {
                change(variable);
            }
        }
    }

    /// Renders the template. `write` appends the value of each variable.
    pub fn render(&self, mut write: impl FnMut(&Variable, &mut String)) -> String {
        let mut text = String::new();
        for part in &self.parts {
            match part {
                Part::Text(fixed) => text += fixed,
                Part::Variable(variable) => write(variable, &mut text),
            }
        }
        text
    }
}

impl FromStr for Template {
    type Err = TemplateError;

    fn from_str(written: &str) -> Result<Self, TemplateError> {
        Self::parse(written, &['\t'])
    }
}

impl Template {
    /// Parses the template of a response body, which may have several lines.
    pub fn of_body(written: &str) -> Result<Self, TemplateError> {
        Self::parse(written, &['\t', '\r', '\n'])
    }

    pub(crate) fn deserialize_body<'de, D: serde::Deserializer<'de>>(
        from: D,
    ) -> Result<Self, D::Error> {
        Self::of_body(&String::deserialize(from)?).map_err(serde::de::Error::custom)
    }

    /// Splits a text into literal parts and `{variables}`. Rejects an overlong text, an unmatched
    /// brace and an unknown variable. Also rejects control characters other than the allowed ones,
    /// because a template may become the value of an HTTP header.
    fn parse(written: &str, allowed_controls: &[char]) -> Result<Self, TemplateError> {
        if written.len() > BYTES_MAX {
            return Err(TemplateError::TooLong);
        }
        if let Some(control) = written
            .chars()
            .find(|c| c.is_control() && !allowed_controls.contains(c))
        {
            return Err(TemplateError::Control(control));
        }

        let mut parts = Vec::new();
        let mut text = String::new();
        let mut rest = written;
        while let Some(at) = rest.find(['{', '}']) {
            text += &rest[..at];
            let brace = &rest[at..=at];
            rest = &rest[at + 1..];

            // A doubled brace is a literal one.
            if let Some(after) = rest.strip_prefix(brace) {
                text += brace;
                rest = after;
            } else if brace == "}" {
                return Err(TemplateError::WithoutBegin);
            } else {
                let (name, after) = rest.split_once('}').ok_or(TemplateError::WithoutEnd)?;
                if !text.is_empty() {
                    parts.push(Part::Text(std::mem::take(&mut text)));
                }
                parts.push(Part::Variable(name.parse()?));
                rest = after;
            }
        }

        text += rest;
        if !text.is_empty() {
            parts.push(Part::Text(text));
        }
        Ok(Self { parts })
    }
}

impl FromStr for Variable {
    type Err = TemplateError;

    /// Parses the text between a variable's braces. The name of a header or a query parameter must
    /// have only the bytes of an HTTP name. The route's validation checks later that `re.N` and
    /// `upstream` have a value.
    fn from_str(name: &str) -> Result<Self, TemplateError> {
        let unknown = || TemplateError::Unknown(name.chars().take(64).collect());
        let is_http_name = |name: &&str| !name.is_empty() && name.bytes().all(is_http_name_byte);

        Ok(match name {
            "host" => Self::Host,
            "hostport" => Self::HostPort,
            "uri" => Self::Uri,
            "path" => Self::Path,
            "query" => Self::Query,
            "method" => Self::Method,
            "scheme" => Self::Scheme,
            "port" => Self::Port,
            "client_ip" => Self::ClientIp,
            "remote_ip" => Self::RemoteIp,
            "request_id" => Self::RequestId,
            "original_uri" => Self::OriginalUri,
            "original_path" => Self::OriginalPath,
            "original_query" => Self::OriginalQuery,
            "upstream" => Self::Upstream,
            other => {
                if let Some(header) = other.strip_prefix("header.").filter(is_http_name) {
                    Self::Header(header.to_ascii_lowercase())
                } else if let Some(parameter) = other.strip_prefix("query.").filter(is_http_name) {
                    Self::Parameter(parameter.to_owned())
                } else if let Some(group) = other
                    .strip_prefix("re.")
                    .and_then(|group| group.parse().ok())
                {
                    Self::Capture(group)
                } else {
                    return Err(unknown());
                }
            }
        })
    }
}

/// Whether a byte is valid in a header name (`tchar` of RFC 9110 section 5.6.2).
pub(in crate::spec) const fn is_http_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(
            byte,
            b'!' | b'#'
                | b'$'
                | b'%'
                | b'&'
                | b'\''
                | b'*'
                | b'+'
                | b'-'
                | b'.'
                | b'^'
                | b'_'
                | b'`'
                | b'|'
                | b'~'
        )
}

impl fmt::Display for Variable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => f.write_str("host"),
            Self::HostPort => f.write_str("hostport"),
            Self::Uri => f.write_str("uri"),
            Self::Path => f.write_str("path"),
            Self::Query => f.write_str("query"),
            Self::Method => f.write_str("method"),
            Self::Scheme => f.write_str("scheme"),
            Self::Port => f.write_str("port"),
            Self::ClientIp => f.write_str("client_ip"),
            Self::RemoteIp => f.write_str("remote_ip"),
            Self::RequestId => f.write_str("request_id"),
            Self::OriginalUri => f.write_str("original_uri"),
            Self::OriginalPath => f.write_str("original_path"),
            Self::OriginalQuery => f.write_str("original_query"),
            Self::Upstream => f.write_str("upstream"),
            Self::Capture(group) => write!(f, "re.{group}"),
            Self::Header(name) => write!(f, "header.{name}"),
            Self::Parameter(name) => write!(f, "query.{name}"),
        }
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.parts.iter().try_for_each(|part| match part {
            Part::Text(text) => f.write_str(&text.replace('{', "{{").replace('}', "}}")),
            Part::Variable(variable) => write!(f, "{{{variable}}}"),
        })
    }
}

impl TryFrom<String> for Template {
    type Error = TemplateError;

    fn try_from(written: String) -> Result<Self, TemplateError> {
        written.parse()
    }
}

impl From<Template> for String {
    fn from(template: Template) -> Self {
        template.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn template(written: &str) -> Template {
        written.parse().unwrap()
    }

    #[test]
    fn variables_are_substituted() {
        let all = |written: &str| {
            template(written).render(|variable, text| *text += &format!("<{variable}>"))
        };
        assert_eq!(all("https://{host}{uri}"), "https://<host><uri>");
        assert_eq!(
            all("{header.User-Agent} {query.roomId}"),
            "<header.user-agent> <query.roomId>"
        );
        assert_eq!(all("a {{b}} {{{path}}}"), "a {b} {<path>}");
        assert_eq!(all(""), "");
        assert!(
            template("public, max-age=31536000").is_fixed() && !template("{scheme}").is_fixed()
        );
    }

    #[test]
    fn invalid_templates_are_refused() {
        let error = |written: &str| written.parse::<Template>().unwrap_err();
        assert_eq!(error("{host"), TemplateError::WithoutEnd);
        assert_eq!(error("host}"), TemplateError::WithoutBegin);
        assert_eq!(
            error("{nonsense}"),
            TemplateError::Unknown("nonsense".to_owned())
        );

        assert_eq!(
            error("{header.}"),
            TemplateError::Unknown("header.".to_owned())
        );
        assert_eq!(
            error("{header.a b}"),
            TemplateError::Unknown("header.a b".to_owned())
        );
        assert_eq!(error("a\r\nb"), TemplateError::Control('\r'));
        assert_eq!(error(&"x".repeat(BYTES_MAX + 1)), TemplateError::TooLong);
    }

    proptest! {
        #[test]
        fn templates_survive_a_round_trip(written in r"([a-z{}. ]|\{host\}|\{header\.X-Y\}|\{\{|\}\}){0,12}") {
            if let Ok(template) = written.parse::<Template>() {
                prop_assert_eq!(template.to_string().parse::<Template>().unwrap(), template);
            }
        }
    }
}
