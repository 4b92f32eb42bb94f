//! Parses the directives of a site into actions.

use super::condition::Condition;
use super::diagnostics::Diagnostics;
use super::directives::error_pages::{self, ErrorPages};
use super::directives::files::{self, FileServer};
use super::directives::headers::{HeaderChanges, HeaderSide};
use super::directives::{basic_auth, response, rewrite};
use super::matcher::{self, MatcherScope, NamedMatchers};
use super::order;
use super::proxy::{self, Backends, Rule};
use super::unsupported::{self, ORDER};
use super::values::line;
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use std::path::PathBuf;
use twinsite_model::spec::{
    BasicAuthSpec, Compression, RedirectSpec, RespondSpec, RewriteSpec, Template,
};

/// Limit on directives per block, because each is compared with all others.
const BLOCK_MAX: usize = 1_000;

/// One directive.
#[derive(Debug)]
pub(super) struct Item<'d> {
    /// The name under which Caddy sorts and groups it.
    pub(super) name: &'d str,
    pub(super) place: &'d SourceLocation,
    pub(super) to: MatcherScope,
    pub(super) what: DirectiveAction<'d>,
}

impl Item<'_> {
    /// Whether it excludes the later directives of the same name in its block.
    pub(super) fn is_exclusive(&self) -> bool {
        matches!(self.name, "handle" | "rewrite" | "root")
    }
}

#[derive(Debug)]
pub(super) enum DirectiveAction<'d> {
    /// Modifies the request or response, then continues with the next directive.
    Change(Change),
    /// Runs a block of directives.
    Block(Vec<Item<'d>>),
    /// Produces the response. Later directives do not run.
    Answer(Handler),
}

/// A modification of the request or the response.
#[derive(Debug)]
pub(super) enum Change {
    Answer(HeaderChanges),
    Request(HeaderChanges),
    Encode(Vec<Compression>),
    /// A rewrite. An empty `root` stands for that of the site.
    Rewrite(Box<RewriteSpec>),
    Root(PathBuf),
    BodyLimit(u64),
    BasicAuth(BasicAuthSpec),
    ErrorPages(ErrorPages),
}

/// The handler that produces the response.
#[derive(Debug)]
pub(super) enum Handler {
    Redirect(RedirectSpec),
    Respond(RespondSpec),
    /// A status for which `handle_errors` may have a page.
    Error(RespondSpec),
    Files(Box<FileServer>),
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
    use DirectiveAction::{Answer, Block};

    let place = &directive.name.place;
    let name = match directive.name.text.as_str() {
        "handle_path" => "handle",
        "basicauth" => "basic_auth",
        name => name,
    };
    if !ORDER.contains(&name) {
        return unsupported::report(directive, notes);
    }

    let (mut to, arguments) = match (name, directive.arguments.as_slice()) {
        ("try_files" | "handle_errors", all) | ("root" | "rewrite", all @ [_]) => {
            (MatcherScope::All, all)
        }
        (_, all) => matcher::take_first(all, named, notes)?,
    };

    let what = match name {
        "redir" => Answer(Handler::Redirect(response::redirect(
            directive, arguments, notes,
        )?)),
        "respond" => Answer(Handler::Respond(response::respond(
            directive, arguments, notes,
        )?)),
        "abort" => {
            let what =
                "`abort` becomes an empty 403; Caddy closes the connection without a response";
            notes.note(place, what, "write `respond 403`, with the same matcher");
            Answer(Handler::Respond(RespondSpec {
                status: 403,
                body: Template::default(),
            }))
        }
        "error" => Answer(Handler::Error(response::error(
            directive, arguments, notes,
        )?)),
        "reverse_proxy" => Answer(Handler::Proxy(Box::new(proxy::read(
            directive, arguments, backends, notes,
        )?))),
        "file_server" => {
            let server = FileServer::read(directive, arguments, notes)?;
            if let Some(file) = server.condition() {
                to = to.and(&Condition::of_file(file));
            }
            Answer(Handler::Files(Box::new(server)))
        }
        "try_files" => Block(try_files(directive, notes)?),
        "handle" | "route" => {
            let (Some(lines), []) = (directive.block.as_deref(), arguments) else {
                let name = &directive.name.text;
                let what =
                    format!("`{name}` needs a block, and takes no argument except a matcher");
                return notes.error(place, what, format!("write `{name} /path/* {{`"));
            };

            let level = if name == "handle" {
                Level::Handle
            } else {
                Level::Route
            };
            let mut items = block(lines, named, level, backends, notes);
            if directive.name.text == "handle_path" {
                items.splice(..0, stripping(directive, notes));
            }
            Block(items)
        }
        _ => DirectiveAction::Change(change(directive, &to, arguments, notes)?),
    };

    Some(Item {
        name,
        place,
        to,
        what,
    })
}

/// Returns `None` also for a directive without effect, because it needs no routes of its own.
fn change(
    directive: &Directive,
    to: &MatcherScope,
    arguments: &[Word],
    notes: &mut Diagnostics,
) -> Option<Change> {
    let place = &directive.name.place;
    let lines = directive.block.as_deref();
    let mut headers = |side| {
        HeaderChanges::read(place, arguments, lines, side, notes).filter(|it| !it.is_empty())
    };

    match directive.name.text.as_str() {
        "header" => headers(HeaderSide::Answer).map(Change::Answer),
        "request_header" => headers(HeaderSide::Request).map(Change::Request),
        "encode" => response::encode(directive, arguments, notes).map(Change::Encode),
        "request_body" => {
            response::request_body(directive, arguments, notes).map(Change::BodyLimit)
        }
        "rewrite" => rewrite::rewrite(directive, to, arguments, notes)
            .map(Box::new)
            .map(Change::Rewrite),
        "basic_auth" | "basicauth" => {
            basic_auth::read(directive, arguments, notes).map(Change::BasicAuth)
        }
        "handle_errors" => error_pages::read(directive, notes).map(Change::ErrorPages),
        "uri" => rewrite::uri(directive, arguments, notes)
            .map(Box::new)
            .map(Change::Rewrite),
        _ => match (arguments, lines) {
            ([root], None) => files::root(root, notes).map(Change::Root),
            _ => line::usage_error(directive, "root * /DIRECTORY", notes),
        },
    }
}

/// Returns a rewrite that is a part of another directive.
fn implied_rewrite(directive: &Directive, rewrite: RewriteSpec) -> Item<'_> {
    let what = DirectiveAction::Change(Change::Rewrite(Box::new(rewrite)));
    Item {
        name: "uri",
        place: &directive.name.place,
        to: MatcherScope::All,
        what,
    }
}

/// Returns the rewrite with which `handle_path` begins, unless its prefix is empty.
fn stripping<'d>(directive: &'d Directive, notes: &mut Diagnostics) -> Option<Item<'d>> {
    let Some(path) = directive
        .arguments
        .first()
        .filter(|path| path.text.starts_with('/'))
    else {
        let remedy = "write `handle_path /path/* {`, or `handle @name {` with `uri strip_prefix \
             /path` in it";
        return notes.error(&directive.name.place, "`handle_path` needs a path", remedy);
    };

    let prefix = path
        .text
        .strip_suffix("/*")
        .or_else(|| path.text.strip_suffix('*'))
        .unwrap_or(&path.text);
    let prefix = Some(prefix).filter(|prefix| !prefix.is_empty())?;
    Some(implied_rewrite(
        directive,
        rewrite::strip_prefix(prefix, path, notes)?,
    ))
}

/// `try_files PATH... [=STATUS]`: a response for the case that no file exists, if there is a
/// status, and a rewrite.
fn try_files<'d>(directive: &'d Directive, notes: &mut Diagnostics) -> Option<Vec<Item<'d>>> {
    let status_of = |word: &Word| word.text.strip_prefix('=')?.parse().ok();
    let (paths, status) = match directive.arguments.as_slice() {
        [] => return line::usage_error(directive, "try_files {path} /index.html", notes),
        [paths @ .., last] if !paths.is_empty() && status_of(last).is_some() => {
            (paths, status_of(last))
        }
        paths => (paths, None),
    };

    let file = files::condition(paths, directive.block.as_deref().unwrap_or_default(), notes)?;
    let missing = status.map(|status| Item {
        name: "try_files",
        place: &directive.name.place,
        to: MatcherScope::All.and(&Condition {
            excluded: vec![Condition::of_file(file.clone())],
            ..Condition::default()
        }),
        what: DirectiveAction::Answer(Handler::Error(RespondSpec {
            status,
            body: Template::default(),
        })),
    });

    let rewrite = RewriteSpec {
        root: Some(file.root),
        try_files: file.try_files,
        ..RewriteSpec::default()
    };
    Some(
        missing
            .into_iter()
            .chain([implied_rewrite(directive, rewrite)])
            .collect(),
    )
}
