//! A human-readable diff of two specifications, with one line per change.

use super::{ClusterSpec, to_json};
use crate::schema::secrets::masked_spec;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;

/// One difference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Path of the changed value, such as `route (static).balance`.
    pub key: String,
    /// The old value as JSON; `None` for an addition.
    pub before: Option<String>,
    /// The new value as JSON; `None` for a removal.
    pub after: Option<String>,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        match (&self.before, &self.after) {
            (None, Some(after)) => write!(f, "+ {key}: {after}"),
            (Some(before), None) => write!(f, "- {key}: {before}"),
            (Some(before), Some(after)) => write!(f, "~ {key}: {before} -> {after}"),
            (None, None) => write!(f, "  {key}"),
        }
    }
}

/// Returns all differences, in key order. Named items are matched by name, regardless of position.
/// A different order is reported as a separate change.
pub fn changes(former: &ClusterSpec, new: &ClusterSpec) -> Vec<Change> {
    let value = |spec: &ClusterSpec| serde_json::from_slice(&to_json(spec)).unwrap_or(Value::Null);
    between(&value(former), &value(new))
}

/// Like [`changes`], for a viewer. A changed secret is no difference, so a guess reveals nothing.
pub fn masked_changes(former: &ClusterSpec, new: &ClusterSpec) -> Vec<Change> {
    between(&masked_spec(former), &masked_spec(new))
}

fn between(former: &Value, new: &Value) -> Vec<Change> {
    let mut found = Vec::new();
    compare("", Some(former), Some(new), &mut found);
    found
}

fn compare(key: &str, before: Option<&Value>, after: Option<&Value>, found: &mut Vec<Change>) {
    match (before, after) {
        (Some(before), Some(after)) if before == after => {}
        (Some(Value::Object(before)), Some(Value::Object(after))) => {
            for name in keys(before, after) {
                let inner = if key.is_empty() {
                    name.clone()
                } else {
                    format!("{key}.{name}")
                };
                compare(&inner, before.get(&name), after.get(&name), found);
            }
        }
        (Some(Value::Array(before)), Some(Value::Array(after)))
            if are_named(before) && are_named(after) =>
        {
            compare_named(key, before, after, found);
        }
        _ => found.push(Change {
            key: key.to_owned(),
            before: before.map(Value::to_string),
            after: after.map(Value::to_string),
        }),
    }
}

fn keys(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<String> {
    let new = after.keys().filter(|name| !before.contains_key(*name));
    before.keys().chain(new).cloned().collect()
}

fn name(value: &Value) -> Option<&str> {
    value.get("name")?.as_str()
}

fn are_named(values: &[Value]) -> bool {
    values.iter().all(|value| name(value).is_some())
}

/// Returns the first item with each name.
fn by_name(list: &[Value]) -> BTreeMap<Option<&str>, &Value> {
    list.iter()
        .rev()
        .map(|value| (name(value), value))
        .collect()
}

/// Compares two lists by the names of their items. Reports changed, removed and added items, and
/// then a different order of the items that both lists have. The order is shown as a list of names,
/// not as JSON.
///
/// The caller has checked that every item has a name.
fn compare_named(key: &str, before: &[Value], after: &[Value], found: &mut Vec<Change>) {
    let old_items = by_name(before);
    let new_items = by_name(after);
    let label = |value: &Value| format!("{key} ({})", name(value).unwrap_or_default());
    for value in before {
        compare(
            &label(value),
            Some(value),
            new_items.get(&name(value)).copied(),
            found,
        );
    }

    for value in after
        .iter()
        .filter(|value| !old_items.contains_key(&name(value)))
    {
        compare(&label(value), None, Some(value), found);
    }

    // The order can change the behaviour: routes are tried in order, and earlier sites are
    // preferred.
    let order = |list: &[Value], other: &BTreeMap<Option<&str>, &Value>| -> Vec<String> {
        let both = list.iter().filter(|value| other.contains_key(&name(value)));
        both.filter_map(name).map(str::to_owned).collect()
    };
    let former = order(before, &new_items);
    let new = order(after, &old_items);
    if former != new {
        let order = |names: Vec<String>| Some(names.join(", "));
        found.push(Change {
            key: format!("{key}: order"),
            before: order(former),
            after: order(new),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::sound_spec;
    use crate::spec::Balance;

    fn diff_lines(change: impl FnOnce(&mut ClusterSpec)) -> Vec<String> {
        let former = sound_spec();
        let mut new = sound_spec();
        change(&mut new);
        changes(&former, &new)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn equal_specifications_have_no_diff() {
        assert!(diff_lines(|_| ()).is_empty());
    }

    #[test]
    fn a_changed_value_is_reported_with_its_key() {
        assert_eq!(
            diff_lines(|spec| {
                spec.routes[1].balance = Balance::First;
                spec.health.rise = 7;
            }),
            [
                "~ health.rise: 2 -> 7",
                "~ route (static).balance: \"round_robin\" -> \"first\""
            ]
        );
        assert_eq!(
            diff_lines(|spec| spec.routes[0].room_query = None),
            ["- route (signalling).room_query: \"roomId\""]
        );
    }

    #[test]
    fn named_items_are_matched_by_name() {
        let lines = diff_lines(|spec| drop(spec.routes.remove(0)));
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines[0].starts_with("- route (signalling): {"), "{lines:?}");

        let lines = diff_lines(|spec| {
            let mut more = spec.upstreams[0].clone();
            more.name = crate::samples::upstream("gra-meet-9");
            spec.upstreams.insert(0, more);
        });
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(
            lines[0].starts_with("+ upstream (gra-meet-9): {"),
            "{lines:?}"
        );
    }

    #[test]
    fn another_order_is_a_change_too() {
        let lines = diff_lines(|spec| spec.routes.swap(0, 1));
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(
            lines[0].starts_with("~ route: order: signalling, static"),
            "{lines:?}"
        );
    }

    #[test]
    fn a_renamed_key_is_shown_with_its_present_name() {
        let text = diff_lines(|spec| spec.redis.timeout.0 *= 2).concat();
        assert!(
            text.contains("timeout") && !text.contains("patience"),
            "{text}"
        );
    }
}
