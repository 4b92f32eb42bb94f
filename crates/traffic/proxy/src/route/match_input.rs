//! The request properties that routes match on and templates use.

use super::client_address::Origin;
use super::host::Host;
use crate::respond::files::FileLookups;
use http::header::{HeaderMap, HeaderValue};
use http::{Method, Uri};
use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;
use std::sync::Arc;
use twinsite_model::spec::{PathGlob, Scheme, Template, Variable, fold_case, normalize_path};

/// Length up to which a text is searched without counting, so that ordinary requests pass any
/// number of routes.
pub(super) const FREE_BYTES: usize = 512;
/// Maximum number of further bytes that the conditions of all routes search for one request.
const SEARCHED_BYTES_MAX: usize = 128 * 1024;
/// Factor by which a search for fixed text is faster than a regular expression.
const SCAN_SPEED: usize = 64;
/// Maximum length of a path that a regular expression rewrites.
const REPLACED_BYTES_MAX: usize = 8 * 1024;

/// A request before any header edits.
pub(crate) struct MatchInput<'a> {
    pub(crate) host: &'a Host<'a>,
    pub(crate) method: &'a Method,
    /// The target after the rewrites so far.
    pub(crate) uri: &'a Uri,
    /// The target as the client sent it.
    pub(crate) original: &'a Uri,
    pub(crate) headers: &'a HeaderMap,
    /// The connection's local port, and the client's address and scheme. A trusted proxy may report
    /// the last two.
    pub(crate) origin: Origin,
    /// The address of the connection's peer, which may be a proxy.
    pub(crate) connection: IpAddr,
    pub(crate) memo: &'a RequestMemo,
    pub(crate) spellings: PathSpellings,
}

/// The values that routing computes for a request on first use. An empty one holds no allocation.
#[derive(Default)]
pub(crate) struct RequestMemo {
    id: OnceCell<String>,
    /// The groups of the last `path_regex` that matched, percent-encoded.
    pub(crate) captures: RefCell<Vec<String>>,
    pub(crate) files: FileLookups,
    /// Whether a rewrite or another reading of the path gave no valid target, so that no condition
    /// on it can be trusted.
    pub(crate) has_invalid_target: Cell<bool>,
    pub(crate) searched_bytes: Cell<usize>,
    /// The lines of some headers in lower case.
    folded_headers: OnceCell<RefCell<BTreeMap<String, Arc<[String]>>>>,
    /// Whether the request's password was checked, and is wrong.
    pub(crate) has_wrong_password: bool,
}

impl RequestMemo {
    /// Counts a search through a text of this length. Returns whether it may run.
    pub(crate) fn may_search(&self, bytes: usize) -> bool {
        self.searched_bytes
            .set(self.searched_bytes.get() + bytes.saturating_sub(FREE_BYTES));
        !self.is_too_costly()
    }

    /// Counts a search for fixed text, as for a wildcard. Returns whether it may run.
    pub(crate) fn may_scan(&self, bytes: usize) -> bool {
        self.may_search(FREE_BYTES + bytes.saturating_sub(FREE_BYTES) / SCAN_SPEED)
    }

    /// Returns whether a regular expression may replace its matches in a path. That work can grow
    /// with the square of the length.
    pub(crate) fn may_replace(&self, path: &str) -> bool {
        if path.len() <= REPLACED_BYTES_MAX {
            return true;
        }

        // Exhaust the budget, so that the request is rejected as too costly.
        self.may_search(2 * SEARCHED_BYTES_MAX)
    }

    /// Whether a search was omitted, so that no route's result can be trusted.
    pub(crate) fn is_too_costly(&self) -> bool {
        self.searched_bytes.get() > SEARCHED_BYTES_MAX
    }
}

/// Other spellings of the path, computed on first use. Each is `None` if it equals the one before
/// it.
#[derive(Default)]
pub(crate) struct PathSpellings {
    normal: OnceCell<Option<String>>,
    folded: OnceCell<Option<String>>,
    /// The decoded query.
    parameters: OnceCell<BTreeMap<String, Vec<String>>>,
}

fn if_changed(text: Cow<'_, str>) -> Option<String> {
    match text {
        Cow::Borrowed(_) => None,
        Cow::Owned(changed) => Some(changed),
    }
}

impl MatchInput<'_> {
    /// Returns the same request with a rewritten target.
    pub(crate) fn with_uri<'u>(&'u self, uri: &'u Uri) -> MatchInput<'u> {
        MatchInput {
            uri,
            spellings: PathSpellings::default(),
            ..*self
        }
    }

    /// Returns the decoded and cleaned path.
    pub(crate) fn normal_path(&self) -> &str {
        let path = self.uri.path();
        self.spellings
            .normal
            .get_or_init(|| if_changed(normalize_path(path)))
            .as_deref()
            .unwrap_or(path)
    }

    /// Returns the decoded and cleaned path in lower case.
    pub(crate) fn folded_path(&self) -> &str {
        let path = self.normal_path();
        self.spellings
            .folded
            .get_or_init(|| if_changed(fold_case(path)))
            .as_deref()
            .unwrap_or(path)
    }

    /// Whether the decoded and cleaned path matches a pattern.
    pub(crate) fn path_matches(&self, glob: &PathGlob) -> bool {
        let path = self.folded_path();
        (!glob.searches() || self.memo.may_scan(path.len())) && glob.matches(path)
    }

    pub(crate) fn header_lines(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        // The `Host` header is absent in HTTP/2, and an absolute target overrides it.
        let host = name
            .eq_ignore_ascii_case("host")
            .then(|| self.host.with_port().as_bytes());
        let sent = match host {
            Some(_) => None,
            None => Some(self.headers.get_all(name)),
        };

        sent.into_iter()
            .flatten()
            .map(HeaderValue::as_bytes)
            .chain(host)
    }

    /// Returns the lines of a header in lower case. They are converted once for all routes.
    pub(crate) fn folded_header(&self, name: &str) -> Arc<[String]> {
        let mut known = self
            .memo
            .folded_headers
            .get_or_init(RefCell::default)
            .borrow_mut();
        if let Some(lines) = known.get(name) {
            return Arc::clone(lines);
        }

        let lines = self
            .header_lines(name)
            .map(|line| String::from_utf8_lossy(line).to_ascii_lowercase());
        Arc::clone(known.entry(name.to_owned()).or_insert(lines.collect()))
    }

    /// Returns the decoded values of a query parameter.
    pub(crate) fn parameter(&self, name: &str) -> &[String] {
        let all = self.spellings.parameters.get_or_init(|| {
            let mut all = BTreeMap::<_, Vec<_>>::new();
            for (name, value) in
                form_urlencoded::parse(self.uri.query().unwrap_or_default().as_bytes()).into_owned()
            {
                all.entry(name).or_default().push(value);
            }
            all
        });
        all.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn value(&self, variable: &Variable) -> String {
        let mut text = String::new();
        self.write(variable, &mut text);
        text
    }

    /// Renders a template with the values of this request.
    pub(crate) fn text(&self, template: &Template) -> String {
        template.render(|variable, text| self.write(variable, text))
    }

    /// Renders a template as a header value. Returns `None` if the result is empty or invalid,
    /// because a request can contain any bytes.
    pub(crate) fn header_value(&self, template: &Template) -> Option<HeaderValue> {
        let text = self.text(template);
        if text.is_empty() {
            None
        } else {
            HeaderValue::try_from(text).ok()
        }
    }

    /// Appends the value of a template's variable to `text`. A missing value appends nothing.
    ///
    /// Nothing is escaped here. Paths, queries and regex groups keep their percent-encoding,
    /// whereas a parameter is decoded. A repeated header or parameter gives its first value. A
    /// header with bytes outside ASCII counts as missing.
    fn write(&self, variable: &Variable, text: &mut String) {
        match variable {
            Variable::Host => *text += self.host.name(),
            Variable::HostPort => *text += self.host.with_port(),
            Variable::Uri => {
                *text += self
                    .uri
                    .path_and_query()
                    .map_or("/", |whole| whole.as_str());
            }
            Variable::Path => *text += self.uri.path(),
            Variable::Query => *text += self.uri.query().unwrap_or_default(),
            Variable::OriginalUri => {
                *text += self
                    .original
                    .path_and_query()
                    .map_or("/", |whole| whole.as_str());
            }
            Variable::OriginalPath => *text += self.original.path(),
            Variable::OriginalQuery => *text += self.original.query().unwrap_or_default(),
            Variable::Capture(group) => {
                text.extend(
                    self.memo
                        .captures
                        .borrow()
                        .get(usize::from(*group))
                        .map(String::as_str),
                );
            }

            // No upstream is chosen yet. Header edits insert its address later.
            Variable::Upstream => {}
            Variable::Method => *text += self.method.as_str(),
            Variable::Scheme => *text += scheme_name(self.origin.scheme),
            Variable::Port => drop(write!(text, "{}", self.origin.port)),
            // Behind a trusted proxy, the client is the address that it reports, and the remote
            // address is the proxy's own.
            Variable::ClientIp => drop(write!(text, "{}", self.origin.client)),
            // A dual-stack socket shows an IPv4 peer as `::ffff:10.0.0.1`, which is converted back.
            Variable::RemoteIp => drop(write!(text, "{}", self.connection.to_canonical())),
            // The id is generated once, so that all templates of a request get the same one.
            Variable::RequestId => {
                *text += self
                    .memo
                    .id
                    .get_or_init(|| format!("{:032x}", fastrand::u128(..)));
            }

            Variable::Header(name) => {
                *text += self
                    .headers
                    .get(name)
                    .and_then(|value| value.to_str().ok())
                    .unwrap_or_default();
            }
            Variable::Parameter(name) => {
                text.extend(self.parameter(name).first().map(String::as_str));
            }
        }
    }
}

pub(crate) const fn scheme_name(scheme: Scheme) -> &'static str {
    match scheme {
        Scheme::Http => "http",
        Scheme::Https => "https",
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use http::Request;
    use twinsite_model::spec::MatchSpec;

    /// Parses a request head without its final empty line, and passes its properties to `look`. The
    /// version in `text` is ignored: the request is always HTTP/1.1, and needs a `Host` line.
    ///
    /// The request comes through a trusted proxy, so that the client and the connection's peer have
    /// different addresses.
    pub(crate) fn with_input(text: &str, look: impl FnOnce(&MatchInput<'_>)) {
        let mut lines = text.lines();
        let mut first = lines.next().unwrap().split(' ');
        let mut request = Request::builder()
            .method(first.next().unwrap())
            .uri(first.next().unwrap());
        for line in lines {
            let (name, value) = line.split_once(": ").unwrap();
            request = request.header(name, value);
        }

        let request = request.body(()).unwrap();
        let host = Host::of(&request).unwrap();
        let origin = Origin {
            client: "198.51.100.7".parse().unwrap(),
            port: 8080,
            is_trusted: true,
            scheme: Scheme::Https,
        };

        look(&MatchInput {
            host: &host,
            method: request.method(),
            uri: request.uri(),
            headers: request.headers(),
            origin,
            connection: "::ffff:10.0.0.1".parse().unwrap(),
            original: request.uri(),
            memo: &RequestMemo::default(),
            spellings: PathSpellings::default(),
        });
    }

    #[test]
    fn variables_take_their_values_from_the_request() {
        let request =
            "POST /a/b?roomId=x%20y&z=1 HTTP/1.1\r\nhost: meet.example.org:81\r\nx-one: 1\r\n";
        with_input(request, |input| {
            let text = |written: &str| input.text(&written.parse().unwrap());
            assert_eq!(
                text("{scheme}://{host}{uri}"),
                "https://meet.example.org/a/b?roomId=x%20y&z=1"
            );
            assert_eq!(
                text("{method} {hostport} {path} {query}"),
                "POST meet.example.org:81 /a/b roomId=x%20y&z=1"
            );

            assert_eq!(
                text("{client_ip} {remote_ip} {port}"),
                "198.51.100.7 10.0.0.1 8080"
            );
            assert_eq!(
                text("{header.X-One} {header.None} {query.roomId}"),
                "1  x y"
            );
            let id = text("{request_id}");
            assert_eq!((id.len(), text("{request_id}")), (32, id.clone()));
        });
    }

    #[test]
    fn routes_match_method_scheme_headers_and_query() {
        let wanted = |json: serde_json::Value| serde_json::from_value::<MatchSpec>(json).unwrap();
        let request = "GET /?a=1&a=2 HTTP/1.1\r\n\
             host: x\r\n\
             connection: keep-alive, Upgrade\r\n\
             upgrade: WebSocket\r\n";
        with_input(request, |input| {
            for (json, suits) in [
                (serde_json::json!({}), true),
                (serde_json::json!({ "methods": ["GET", "HEAD"] }), true),
                (serde_json::json!({ "methods": ["POST"] }), false),
                (serde_json::json!({ "scheme": "https" }), true),
                (serde_json::json!({ "scheme": "http" }), false),
                (
                    serde_json::json!({
                        "headers": { "Connection": "*upgrade*", "Upgrade": "websocket" }
                    }),
                    true,
                ),
                (serde_json::json!({ "headers": { "X-None": "*" } }), false),
                (serde_json::json!({ "query": { "a": "2" } }), true),
                (serde_json::json!({ "query": { "a": "3" } }), false),
                (serde_json::json!({ "query": { "b": "*" } }), false),
            ] {
                assert_eq!(input.matches(&wanted(json.clone())), suits, "{json}");
            }
        });
    }
}
