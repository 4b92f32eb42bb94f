//! Everything that a format can store, by name: `golden/names/vN.txt`, for the two formats in
//! use.
//!
//! An older node stops at an entry with an unknown name. So a new key, value, command or field
//! needs a new format.

use crate::format::Format;
use crate::{ClusterSpec, Command, samples};
use regex_lite::Regex;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn path(format: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/names/v{format}.txt"))
}

fn stored(format: u32) -> Option<BTreeSet<String>> {
    Some(
        fs::read_to_string(path(format))
            .ok()?
            .lines()
            .map(str::to_owned)
            .collect(),
    )
}

/// Adds the keys of a JSON schema to `names` as `a.b`, and its enum values as `a.b=value`. `*`
/// stands for any key of a map.
///
/// `schema` describes the value at `key`, and `root` is the document in which a `$ref` is resolved.
/// `within` has the references being followed, because a type may contain itself.
fn add_keys(
    root: &Value,
    schema: &Value,
    key: &str,
    within: &[&str],
    names: &mut BTreeSet<String>,
) {
    let list = |name: &str| schema[name].as_array().into_iter().flatten();
    // A reference is `#` followed by a JSON pointer into `root`.
    if let Some(target) = schema["$ref"]
        .as_str()
        .filter(|target| !within.contains(target))
    {
        add_keys(
            root,
            root.pointer(&target[1..]).unwrap(),
            key,
            &[within, &[target]].concat(),
            names,
        );
    }

    // Subschemas and the items of an array add no segment to the key.
    for part in ["oneOf", "anyOf", "allOf"]
        .into_iter()
        .flat_map(list)
        .chain(schema.get("items"))
    {
        add_keys(root, part, key, within, names);
    }

    let values = list("enum")
        .chain(schema.get("const"))
        .filter_map(Value::as_str);
    names.extend(values.map(|value| format!("{key}={value}")));

    let fixed_keys = schema["properties"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, it)| (name.as_str(), it));
    let patterns = schema["patternProperties"]
        .as_object()
        .into_iter()
        .flat_map(|all| all.values());
    // A boolean `additionalProperties` only allows or forbids other keys, and describes no value.
    let map_values = patterns.chain(
        schema
            .get("additionalProperties")
            .filter(|it| it.is_object()),
    );

    for (name, part) in fixed_keys.chain(map_values.map(|it| ("*", it))) {
        let key = format!("{key}.{name}");
        add_keys(root, part, &key, within, names);
        names.insert(key);
    }
}

/// Returns the keys of the specification, and the fields and values of the log's messages.
fn current() -> BTreeSet<String> {
    let schema = schemars::schema_for!(ClusterSpec).to_value();
    let mut names = BTreeSet::new();
    add_keys(&schema, &schema, "spec", &[], &mut names);
    let declaration = Regex::new(r"(?m)^(?:message|enum) (\w+)|^[^/\n]* (\w+) = \d+").unwrap();
    let mut parent = "";
    for found in declaration.captures_iter(include_str!(
        "../../../../../../proto/twinsite/internal/v1/log.proto"
    )) {
        parent = found.get(1).map_or(parent, |name| name.as_str());
        names.extend(
            found
                .get(2)
                .map(|field| format!("log.{parent}.{}", field.as_str())),
        );
    }
    names
}

/// Whether a JSON value has the key with these parts. With `wanted`, the key must have that value.
fn has_key(value: &Value, parts: &[&str], wanted: Option<&str>) -> bool {
    match (value, parts) {
        (Value::Array(items), _) => items.iter().any(|item| has_key(item, parts, wanted)),
        (_, []) => wanted.is_none_or(|wanted| value == wanted),
        (Value::Object(fields), [first, rest @ ..]) => fields
            .iter()
            .any(|(name, it)| (*first == "*" || name == first) && has_key(it, rest, wanted)),
        _ => false,
    }
}

/// Returns the oldest format in which a sample specification uses a key, which is given as `a.b` or
/// `a.b=value`.
fn first_format(key: &str) -> Option<Format> {
    let (key, wanted) = key
        .split_once('=')
        .map_or((key, None), |(key, value)| (key, Some(value)));
    let parts: Vec<_> = key.split('.').collect();
    let formats = samples::proposals()
        .into_iter()
        .filter_map(|(_, proposal)| {
            let Command::ApplySpec { spec } = proposal.command else {
                return None;
            };
            has_key(&serde_json::to_value(&spec).unwrap(), &parts, wanted)
                .then(|| Command::ApplySpec { spec }.required_format())
        });
    formats.min()
}

#[test]
fn a_new_name_needs_a_new_format() {
    let current = current();
    let newest = Format::NEWEST.0;
    if stored(newest).is_none() && std::env::var_os("TWINSITE_ADD_GOLDEN").is_some() {
        fs::write(
            path(newest),
            current
                .iter()
                .flat_map(|name| [name, "\n"])
                .collect::<String>(),
        )
        .unwrap();
    }

    let stored =
        stored(newest).expect("the newest format has no list of names; see golden/README.md");
    let changed: Vec<_> = current.symmetric_difference(&stored).collect();
    assert!(
        changed.is_empty(),
        "{changed:?} differ from format {newest}; see golden/README.md"
    );
}

#[test]
fn a_specification_with_a_new_key_requires_its_format() {
    let known = first_format("route.sticky=websocket");
    assert_eq!(known, Some(Format::FIRST));

    let before = stored(Format::PREVIOUS.0).unwrap();
    let after = stored(Format::NEWEST.0).unwrap();
    let added = after.difference(&before);
    for key in added.filter_map(|name| name.strip_prefix("spec.")) {
        let required = first_format(key);
        assert_eq!(
            required,
            Some(Format::NEWEST),
            "{key}: see golden/README.md"
        );
    }
}
