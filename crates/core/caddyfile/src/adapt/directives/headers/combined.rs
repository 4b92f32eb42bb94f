//! The net effect of several directives on the headers of one route.

use super::{HeaderChanges, HeaderOp};
use crate::adapt::diagnostics::Diagnostics;
use std::collections::BTreeMap;
use twinsite_model::spec::{
    HeaderEdits, HeaderName, HeaderReplacement, RegexPattern, Template, Variable,
};

pub(crate) const CACHE_CONTROL: &str = "cache-control";
/// Headers of which a response may have several. A client heeds all their values.
const LISTS: [&str; 4] = ["content-security-policy", "link", "set-cookie", "vary"];
/// Headers that are harmful on the proxy's own error.
const OF_CONTENT: [&str; 4] = [CACHE_CONTROL, "content-encoding", "content-type", "expires"];

/// Returns response header edits in Caddy's order: immediate edits from the outside in, then
/// deferred edits from the inside out.
pub(crate) fn in_response_order<'c>(
    changes: impl DoubleEndedIterator<Item = &'c HeaderChanges> + Clone,
) -> Vec<&'c HeaderChanges> {
    let at_once = changes.clone().filter(|changes| !changes.is_deferred);
    at_once
        .chain(changes.rev().filter(|changes| changes.is_deferred))
        .collect()
}

/// The net effect on one header: whether the incoming value is kept, and the added values.
#[derive(Debug, Default)]
struct Outcome<'c> {
    is_kept: bool,
    values: Vec<&'c Template>,
    replacements: Vec<(&'c RegexPattern, &'c Template)>,
}

/// Combines the edits, in order, into the header edits of a route.
pub(crate) fn combine<'c>(
    changes: impl IntoIterator<Item = &'c HeaderChanges>,
    notes: &mut Diagnostics,
) -> Option<HeaderEdits> {
    let mut outcomes: BTreeMap<&HeaderName, Outcome<'c>> = BTreeMap::new();
    let mut defaults = BTreeMap::new();
    let mut last = None;
    let untouched = || Outcome {
        is_kept: true,
        ..Outcome::default()
    };

    for one in changes {
        last = Some(&one.place);
        for (name, what) in &one.list {
            let outcome = outcomes.entry(name).or_insert_with(untouched);
            match what {
                HeaderOp::Add(value) => outcome.values.push(value),
                HeaderOp::Set(value) => {
                    *outcome = Outcome {
                        values: vec![value],
                        ..Outcome::default()
                    }
                }
                HeaderOp::LeftToTwinsite => *outcome = untouched(),
                HeaderOp::Remove => {
                    *outcome = Outcome::default();
                    // Caddy defers a default, so only a deferred removal comes after it.
                    if one.is_deferred {
                        defaults.remove(name);
                    }
                }
                HeaderOp::Replace(find, replacement) => {
                    outcome.replacements.push((find, replacement));
                }
                HeaderOp::Default(value) => drop(defaults.insert(name.clone(), value.clone())),
            }
        }
    }

    let mut edits = HeaderEdits {
        default: defaults,
        ..HeaderEdits::default()
    };

    for (name, outcome) in outcomes {
        edits
            .replace
            .extend(
                outcome
                    .replacements
                    .into_iter()
                    .map(|(regex, replace)| HeaderReplacement {
                        name: name.clone(),
                        regex: regex.clone(),
                        replace: replace.clone(),
                    }),
            );

        match (outcome.is_kept, outcome.values.as_slice()) {
            (true, []) => {}
            (true, [value]) => {
                edits.add.insert(name.clone(), (*value).clone());
            }
            (false, []) => {
                edits.remove.insert(name.clone());
            }
            (false, [value]) => {
                edits.set.insert(name.clone(), (*value).clone());
            }
            (false, [value, more]) => {
                edits.set.insert(name.clone(), (*value).clone());
                edits.add.insert(name.clone(), (*more).clone());
            }
            _ => {
                let what = format!("`{name}` gets more values than a route can add");
                let remedy = "write them as one value, with commas between them";
                return last.and_then(|place| notes.error(place, what, remedy));
            }
        }
    }

    Some(edits)
}

/// Combines the response edits of a route with upstreams.
///
/// Caddy runs a `header` without `defer` first, and then adds the upstream's values. A route edits
/// the upstream's response.
pub(crate) fn combine_with_upstream(
    down: &HeaderChanges,
    changes: Vec<&HeaderChanges>,
    notes: &mut Diagnostics,
) -> Option<HeaderEdits> {
    let sets_content = |(name, what): &&(HeaderName, HeaderOp)| {
        OF_CONTENT.contains(&name.as_str())
            && !matches!(what, HeaderOp::Remove | HeaderOp::Replace(..))
    };
    if let Some((name, _)) = down.list.iter().find(sets_content) {
        let what = format!(
            "twinsite sets `{name}` also on its own errors, such as a 502; Caddy's \
             `header_down` does not"
        );
        notes.warn(&down.place, what, "let the upstream set this header");
    }

    let mut changes: Vec<_> = changes.into_iter().cloned().collect();
    for one in changes.iter_mut().filter(|one| !one.is_deferred) {
        for (name, what) in &mut one.list {
            match what {
                HeaderOp::Set(value) if LISTS.contains(&name.as_str()) => {
                    *what = HeaderOp::Add(value.clone());
                }
                // `Route::keep_upstreams_caching` decides, once the service is known.
                HeaderOp::Set(_) if name.as_str() == CACHE_CONTROL => {}
                HeaderOp::Set(_) | HeaderOp::Replace(..) => notes.warn_unless_meeting(
                    &one.place,
                    "if the upstream sends one of these headers too, twinsite changes its \
                     value; without `defer`, Caddy keeps it beside this one",
                    "write `defer` to get the same result in both, or `+` before the name to \
                     keep both values",
                ),
                _ => {}
            }
        }
    }

    combine([down].into_iter().chain(&changes), notes)
}

/// Combines the request edits of a route with upstreams. `earlier` are those of `request_header`.
pub(crate) fn combine_for_upstream<'c>(
    earlier: impl Iterator<Item = &'c HeaderChanges>,
    up: &'c HeaderChanges,
    notes: &mut Diagnostics,
) -> Option<HeaderEdits> {
    let changes: Vec<_> = earlier.chain([up]).collect();
    for (index, one) in changes.iter().enumerate() {
        check_placeholders(one, &changes[..index], notes);
        let is_forwarding =
            |name: &&&str| index + 1 < changes.len() && one.changes(name) && !up.changes(name);
        if let Some(name) = ["x-forwarded-for", "x-forwarded-host", "x-forwarded-proto"]
            .iter()
            .find(is_forwarding)
        {
            let what = format!(
                "twinsite sends this `{name}` to the upstream; Caddy's `reverse_proxy` \
                 overwrites it"
            );
            notes.warn(&one.place, what, "write it as `header_up`, or remove it");
        }
    }

    let mut edits = combine(changes.iter().copied(), notes)?;
    // Caddy sends no `X-Real-IP`, so the removal of `X-Forwarded-For` hides the client.
    let hides_client = edits
        .remove
        .iter()
        .any(|name| name.as_str() == "x-forwarded-for");
    if hides_client && !changes.iter().any(|one| one.changes("x-real-ip")) {
        edits
            .remove
            .extend(HeaderName::try_from("x-real-ip".to_owned()));
    }

    Some(edits)
}

/// A route's placeholders show the client's headers. A client could thus forge a value that an
/// earlier line replaces.
fn check_placeholders(one: &HeaderChanges, earlier: &[&HeaderChanges], notes: &mut Diagnostics) {
    let values = one.list.iter().filter_map(|(_, what)| match what {
        HeaderOp::Add(value) | HeaderOp::Set(value) | HeaderOp::Replace(_, value) => Some(value),
        _ => None,
    });

    for variable in values.flat_map(Template::variables) {
        if let Variable::Header(name) = variable
            && let Some(edit) = earlier.iter().find(|edit| edit.changes(name))
        {
            let what = format!(
                "`{{header.{name}}}` would show the client's value, although line {} changes \
                 that header",
                edit.place.line
            );
            notes.error::<()>(
                &one.place,
                what,
                "write the value itself in place of the placeholder",
            );
        }
    }
}
