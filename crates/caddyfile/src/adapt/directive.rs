//! Parses the directives of a site into actions.

use super::diagnostics::{Diagnostics, shown};
use super::headers::{HeaderChanges, HeaderSide};
use super::matcher::{self, MatcherScope, NamedMatchers};
use super::order;
use super::proxy::{self, Backends, Rule};
use super::response;
use crate::document::Directive;
use crate::location::SourceLocation;
use twinsite_model::spec::{Compression, RedirectSpec, RespondSpec};

/// Limit on directives per block, because each is compared with all others.
const BLOCK_MAX: usize = 1_000;

/// One directive.
#[derive(Debug)]
pub(super) struct Item<'d> {
    pub(super) name: &'d str,
    pub(super) place: &'d SourceLocation,
    pub(super) to: MatcherScope,
    pub(super) what: DirectiveAction<'d>,
}

/// The action of a directive.
#[derive(Debug)]
pub(super) enum DirectiveAction<'d> {
    /// Modifies the request or response, then continues with the next directive.
    Change(Change),
    /// Runs its block, and excludes its sibling `handle` blocks.
    Handle(Vec<Item<'d>>),
    /// Runs its block.
    Route(Vec<Item<'d>>),
    /// Produces the response. Later directives do not run.
    Answer(Handler),
}

/// A modification of the request or the response.
#[derive(Debug)]
pub(super) enum Change {
    Answer(HeaderChanges),
    Request(HeaderChanges),
    Encode(Vec<Compression>),
}

/// The handler that produces the response.
#[derive(Debug)]
pub(super) enum Handler {
    Redirect(RedirectSpec),
    Respond(RespondSpec),
    Proxy(Box<Rule>),
}

/// The kind of block that is being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    /// The top level of a site; `tls` and `log` are read elsewhere.
    Site,
    Handle,
    /// Directives keep their written order.
    Route,
}

/// Reads the directives of a block.
pub(super) fn block<'d>(
    directives: &'d [Directive],
    around: &NamedMatchers,
    level: Level,
    backends: &mut Backends,
    notes: &mut Diagnostics,
) -> Vec<Item<'d>> {
    if let Some(one) = directives.get(BLOCK_MAX) {
        let what = format!("this block has more than {BLOCK_MAX} directives");
        notes.error::<()>(&one.name.place, what, "split the site");
        return Vec::new();
    }
    let mut named = around.clone();
    matcher::define(directives, &mut named, notes);
    let of_site = |name: &str| level == Level::Site && matches!(name, "tls" | "log");
    let mut items: Vec<_> = directives
        .iter()
        .filter(|directive| !matcher::is_definition(directive) && !of_site(&directive.name.text))
        .filter_map(|directive| item(directive, &named, backends, notes))
        .collect();
    if level != Level::Route {
        order::sort(&mut items);
    }
    items
}

fn item<'d>(
    directive: &'d Directive,
    named: &NamedMatchers,
    backends: &mut Backends,
    notes: &mut Diagnostics,
) -> Option<Item<'d>> {
    let (name, place) = (directive.name.text.as_str(), &directive.name.place);
    if !matches!(
        name,
        "header" | "redir" | "request_header" | "encode" | "handle" | "route" | "respond" | "reverse_proxy"
    ) {
        return unsupported(directive, notes);
    }
    let (to, arguments) = matcher::token(&directive.arguments, named, notes)?;
    let lines = directive.block.as_deref();
    let what = match name {
        "header" => {
            changed(HeaderChanges::read(place, arguments, lines, HeaderSide::Answer, notes)?, Change::Answer)?
        }
        "request_header" => changed(
            HeaderChanges::read(place, arguments, lines, HeaderSide::Request, notes)?,
            Change::Request,
        )?,
        "encode" => DirectiveAction::Change(Change::Encode(response::encode(directive, arguments, notes)?)),
        "redir" => {
            DirectiveAction::Answer(Handler::Redirect(response::redirect(directive, arguments, notes)?))
        }
        "respond" => {
            DirectiveAction::Answer(Handler::Respond(response::respond(directive, arguments, notes)?))
        }
        "reverse_proxy" => DirectiveAction::Answer(Handler::Proxy(Box::new(proxy::read(
            directive, arguments, backends, notes,
        )?))),
        _ => {
            let (Some(lines), []) = (lines, arguments) else {
                let what = format!("`{name}` needs a block, and takes no argument except a matcher");
                return notes.error(place, what, format!("write `{name} /path/* {{`, or `{name} {{`"));
            };
            if name == "handle" {
                DirectiveAction::Handle(block(lines, named, Level::Handle, backends, notes))
            } else {
                DirectiveAction::Route(block(lines, named, Level::Route, backends, notes))
            }
        }
    };
    Some(Item { name, place, to, what })
}

/// Returns `None` if no changes remain, because such a directive needs no routes of its own.
fn changed<'d>(changes: HeaderChanges, of: impl Fn(HeaderChanges) -> Change) -> Option<DirectiveAction<'d>> {
    (!changes.is_empty()).then(|| DirectiveAction::Change(of(changes)))
}

fn unsupported<T>(directive: &Directive, notes: &mut Diagnostics) -> Option<T> {
    let name = directive.name.text.as_str();
    let remedy = match name {
        "file_server" | "root" | "try_files" | "php_fastcgi" | "templates" | "fs" | "acme_server" => {
            "serve it from an upstream, and point `reverse_proxy` at that upstream".to_owned()
        }
        "rewrite" | "uri" | "handle_path" | "method" | "map" | "vars" | "copy_response" => {
            "twinsite passes requests on unchanged: make the upstream accept them, and use `handle`".to_owned()
        }
        "basic_auth" | "basicauth" | "forward_auth" => "authenticate users in the upstream".to_owned(),
        "abort" | "error" | "handle_errors" | "intercept" => {
            "use `respond` with a status, as in `respond 404`".to_owned()
        }
        "bind" => "the [[floating_ip]], and `http` and `https` of each [[node]], set the addresses".to_owned(),
        "request_body" => response::request_body(directive),
        "tls" | "log" => "write it in the site's own block, outside of `handle` and `route`".to_owned(),
        "tracing" | "metrics" | "log_skip" | "skip_log" | "log_name" | "log_append" => {
            "remove it: each node has its own metrics and log".to_owned()
        }
        _ => "remove it; the supported directives are handle, route, header, request_header, encode, redir, respond, reverse_proxy, tls and log"
            .to_owned(),
    };
    notes.error(&directive.name.place, format!("the directive `{}` is not supported", shown(name)), remedy)
}
