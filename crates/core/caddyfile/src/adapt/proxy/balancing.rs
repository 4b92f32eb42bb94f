//! `lb_policy`: the choice of an upstream.

use crate::adapt::diagnostics::Diagnostics;
use crate::adapt::values::line;
use crate::document::{Directive, Word};
use twinsite_model::spec::{Balance, RouteSpec, Sticky, Template};

/// The query parameter in which multiparty-meeting passes the room.
pub(super) const ROOM: &str = "roomId";

/// A load balancing policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Policy {
    Plain(Balance),
    /// Round robin by the weights of the line.
    Weighted,
    /// Hashes a part of the request.
    Hash(Template),
    /// Hashes the parameter that names the room.
    Room,
    /// Keeps a client by a cookie, and balances new clients.
    Cookie(Balance),
}

impl Policy {
    /// `lb_policy NAME [OPTIONS] [{ ... }]`.
    pub(super) fn read(one: &Directive, notes: &mut Diagnostics) -> Option<Self> {
        let [name, options @ ..] = one.arguments.as_slice() else {
            return line::usage_error(one, "lb_policy POLICY", notes);
        };

        let block = one.block.as_deref().unwrap_or_default();
        let hash = |key: String, notes: &mut Diagnostics| {
            let usage = format!("lb_policy {} NAME", name.text);
            key.parse()
                .ok()
                .map(Self::Hash)
                .or_else(|| line::usage_error(one, &usage, notes))
        };

        match (name.text.as_str(), options, block) {
            ("cookie", _, _) => cookie(name, block, notes),
            ("weighted_round_robin", _, []) => Some(Self::Weighted),
            ("uri_hash", [], []) => hash("{uri}".to_owned(), notes),
            ("query" | "header", [key], _) => {
                if let Some(option) = block.first() {
                    let what = format!(
                        "a request without the {} goes by its client's address",
                        name.text
                    );
                    notes.warn(&option.name.place, what, "remove the block");
                }

                match (name.text.as_str(), key.text.as_str()) {
                    ("query", ROOM) => Some(Self::Room),
                    ("header", host) if host.eq_ignore_ascii_case("host") => {
                        hash("{hostport}".to_owned(), notes)
                    }
                    (kind, key) => hash(format!("{{{kind}.{key}}}"), notes),
                }
            }
            ("query" | "header", _, _) => {
                line::usage_error(one, &format!("lb_policy {} NAME", name.text), notes)
            }
            (_, _, [_, ..]) => line::usage_error(one, "lb_policy POLICY", notes),
            _ => plain(name, options, notes).map(Self::Plain),
        }
    }

    /// Sets the keys of a route.
    pub(crate) fn put_into(&self, spec: &mut RouteSpec) {
        match self {
            Self::Plain(balance) => spec.balance = *balance,
            Self::Weighted => spec.balance = Balance::RoundRobin,
            Self::Hash(key) => spec.hash_key = Some(key.clone()),
            Self::Room => spec.room_query = Some(ROOM.to_owned()),
            Self::Cookie(balance) => (spec.balance, spec.sticky) = (*balance, Some(Sticky::Cookie)),
        }
    }
}

fn plain(name: &Word, options: &[Word], notes: &mut Diagnostics) -> Option<Balance> {
    let balance = match name.text.as_str() {
        "ip_hash" | "client_ip_hash" => Balance::IpHash,
        "round_robin" => Balance::RoundRobin,
        "least_conn" => Balance::LeastConn,
        "first" => Balance::First,
        "random_choose" => {
            let what = "`random_choose`: twinsite compares the load of all upstreams";
            notes.note(&name.place, what, "write `least_conn`");
            return Some(Balance::LeastConn);
        }
        "random" => {
            notes.note(
                &name.place,
                "`random`: twinsite uses one upstream after the other",
                "write `round_robin`",
            );
            Balance::RoundRobin
        }
        _ => {
            let remedy = "use ip_hash, round_robin, weighted_round_robin, least_conn, first, \
                 cookie, header, query or uri_hash";
            return line::unknown("policy", name, remedy, notes);
        }
    };

    if let Some(option) = options.first() {
        return notes.error(
            &option.place,
            format!("the policy `{}` has no options", name.text),
            "remove it",
        );
    }
    Some(balance)
}

/// `cookie [NAME [SECRET]] { fallback POLICY; max_age DURATION }`. No message quotes the secret.
fn cookie(name: &Word, block: &[Directive], notes: &mut Diagnostics) -> Option<Policy> {
    let what = "twinsite sets its own cookie, `twinsite-upstream`, which needs no secret and lasts \
         until the browser closes";
    notes.note(
        &name.place,
        what,
        "expect each client to be balanced once more, at the switch",
    );

    let mut balance = Balance::RoundRobin;
    for one in block {
        match (one.name.text.as_str(), one.arguments.as_slice()) {
            ("fallback", [policy, options @ ..]) => balance = plain(policy, options, notes)?,
            ("max_age", [_]) => {}
            _ => {
                return line::unknown(
                    "option",
                    &one.name,
                    "write `fallback POLICY`, or remove it",
                    notes,
                );
            }
        }
    }

    Some(Policy::Cookie(balance))
}
