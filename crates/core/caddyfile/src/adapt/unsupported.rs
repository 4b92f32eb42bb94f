//! Directives that have no translation, each with its remedy.

use super::diagnostics::{Diagnostics, shown};
use crate::document::Directive;

/// The supported directives, in Caddy's order.
pub(super) const ORDER: [&str; 18] = [
    "handle_errors",
    "root",
    "header",
    "request_body",
    "redir",
    "rewrite",
    "uri",
    "try_files",
    "basic_auth",
    "request_header",
    "encode",
    "handle",
    "route",
    "abort",
    "error",
    "respond",
    "reverse_proxy",
    "file_server",
];

/// Records an error, or a warning if the directive has no effect on requests. Always returns
/// `None`.
pub(super) fn report<T>(directive: &Directive, notes: &mut Diagnostics) -> Option<T> {
    let name = directive.name.text.as_str();
    let place = &directive.name.place;

    let remedy = match name {
        "log_skip" | "skip_log" | "log_name" | "log_append" => {
            let remedy = "remove it; `access_log` in the node.toml of each node writes a line \
                 for each request";
            notes.note(place, format!("`{name}` has no meaning here"), remedy);
            return None;
        }
        "tracing" | "push" => {
            notes.note(
                place,
                format!("`{name}` was omitted, which changes no response"),
                "remove it",
            );
            return None;
        }
        "php_fastcgi" | "templates" | "fs" | "acme_server" => {
            "serve it from an upstream, and point `reverse_proxy` at that upstream"
        }
        "method" => "make the upstream accept the client's method",
        "map" | "vars" => "write each value where it is used, with a `handle` block for each case",
        "forward_auth" => "use `basic_auth`, or authenticate users in the upstream",
        "intercept" | "copy_response" => {
            "remove it: twinsite passes on the responses of upstreams unchanged"
        }
        "rate_limit" => {
            "limit requests in the upstream; a full node gives each client a fair share without \
             any setting"
        }
        "bind" => {
            "remove it: the [[floating_ip]], and `http` and `https` of each [[node]], set the \
             addresses"
        }
        "tls" | "log" => "write it in the site's own block, outside of `handle` and `route`",
        "metrics" => "remove it: each node has its own metrics and log",
        "gzip" => "it belongs to Caddy 1; write `encode gzip`",
        "proxy" => &of_caddy_1(directive),
        _ => &format!(
            "remove it; the supported directives are {}, handle_path and tls",
            ORDER.join(", ")
        ),
    };

    notes.error(
        place,
        format!("the directive `{}` is not supported", shown(name)),
        remedy,
    )
}

/// Returns the remedy for `proxy FROM TO...`.
fn of_caddy_1(directive: &Directive) -> String {
    let mut words = directive.arguments.iter().map(|word| shown(&word.text));
    let matcher = words
        .next()
        .filter(|from| from != "/")
        .map(|from| format!("{from}*"));
    let arguments: Vec<_> = matcher.into_iter().chain(words).collect();
    format!(
        "it belongs to Caddy 1; write `reverse_proxy {}`, which needs neither `websocket` nor \
         `transparent`",
        arguments.join(" ")
    )
}
