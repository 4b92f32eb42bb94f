//! Tests of the translation, with expected routes in a compact notation.

mod directives;
mod errors;
mod examples;
mod fuzz;
mod gateway;
mod https;
mod meaning;
mod order;
mod pitfalls;
mod requests;
mod rewrites;
mod warnings;

use super::{AdaptError, AdaptedConfig, adapt};
use crate::Document;
use crate::adapt_options::AdaptOptions;
use crate::environment::SourceEnvironment;
use twinsite_model::spec::{HeaderEdits, RouteSpec, Scheme};

struct EmptyEnvironment;

impl SourceEnvironment for EmptyEnvironment {
    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn files(&self, _: &str, _: &str) -> Result<Vec<(String, String)>, String> {
        Err("there are none".to_owned())
    }
}

fn document(text: &str) -> Document {
    crate::read("Caddyfile", text, &EmptyEnvironment).unwrap()
}

/// Options that put all upstreams at one site.
fn adapt_options() -> AdaptOptions {
    AdaptOptions {
        site: Some("gra".parse().unwrap()),
        ..AdaptOptions::default()
    }
}

#[track_caller]
fn adapted(text: &str) -> AdaptedConfig {
    adapt(&document(text), &adapt_options()).unwrap()
}

/// Returns every error as `line:column: problem`.
#[track_caller]
fn errors(text: &str) -> Vec<String> {
    let format_error = |error: &AdaptError| {
        assert!(
            !error.remedy.is_empty() && !error.to_string().contains('\n'),
            "{error}"
        );
        format!(
            "{}:{}: {}",
            error.place.line, error.place.column, error.what
        )
    };
    adapt(&document(text), &adapt_options())
        .unwrap_err()
        .iter()
        .map(format_error)
        .collect()
}

/// Expects exactly one error, at `line:column`, that contains these words.
#[track_caller]
fn assert_error(text: &str, place: &str, words: &str) {
    let errors = errors(text);
    let is_it = errors.len() == 1
        && errors[0].starts_with(&format!("{place}: "))
        && errors[0].contains(words);
    assert!(is_it, "expected {place}: …{words}…, found {errors:#?}");
}

/// Builds a site whose directives start at line 2.
fn site(directives: &str) -> String {
    format!("http://a.org {{\n{directives}\n}}\n")
}

/// Returns the routes of a document, one line each.
#[track_caller]
fn routes(text: &str) -> Vec<String> {
    adapted(text).routes.iter().map(line).collect()
}

fn line(route: &RouteSpec) -> String {
    let scheme = match route.matches.scheme {
        Some(Scheme::Http) => "http",
        Some(Scheme::Https) => "https",
        None => "any",
    };
    let mut line = format!(
        "{}: {scheme}://{}{}",
        route.name,
        route.hosts.join(","),
        route.path
    );

    for port in &route.matches.ports {
        line += &format!(" :{port}");
    }
    if !route.matches.methods.is_empty() {
        line += &format!(" {}", route.matches.methods.join(","));
    }
    for (name, pattern) in route.matches.headers.iter().chain(&route.matches.query) {
        line += &format!(" {name}={pattern}");
    }

    let names: Vec<_> = route.upstreams.iter().map(ToString::to_string).collect();
    if let Some(redirect) = &route.redirect {
        line += &format!(" -> {} {}", redirect.status, redirect.to);
    } else if let Some(respond) = &route.respond {
        line += &format!(" -> {} {:?}", respond.status, respond.body.to_string());
    } else {
        line += &format!(" -> {} {:?}", names.join(","), route.balance);
    }

    line + &edits(">", &route.request_headers) + &edits("<", &route.response_headers)
}

fn edits(sign: &str, edits: &HeaderEdits) -> String {
    let removed = edits.remove.iter().map(|name| format!(" {sign}-{name}"));
    let set = edits
        .set
        .iter()
        .map(|(name, value)| format!(" {sign}{name}={value}"));
    let added = edits
        .add
        .iter()
        .map(|(name, value)| format!(" {sign}+{name}={value}"));
    removed.chain(set).chain(added).collect()
}
