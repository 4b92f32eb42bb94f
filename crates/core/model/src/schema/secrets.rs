//! Masks the secrets in a configuration, for viewers and for support bundles.
//!
//! A key is marked where it is defined, with `x-secret` in its schema: `value` for the whole value,
//! and `query` for the text after `?` and for the credentials in a URL.

use crate::spec::validate::Finding;
use crate::spec::{ClusterSpec, to_json};
use serde_json::Value;
use std::sync::LazyLock;

/// The text in place of a secret. It is valid for every marked key, also as a regular expression.
/// So a program can still read a masked specification.
pub const MASK: &str = "(masked)";
/// The keyword that marks a secret in a schema.
pub const MARK: &str = "x-secret";

static SPEC_SCHEMA: LazyLock<Value> = LazyLock::new(|| schemars::schema_for!(ClusterSpec).into());

/// The treatment of a key that the schema does not list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownKeys {
    /// In a file, it may be a mistyped secret one.
    Mask,
    /// In a parsed value, it is a former name, or belongs to one of several forms of its table.
    Keep,
}

/// Returns a specification as JSON, without its secrets.
pub fn masked_spec(spec: &ClusterSpec) -> Value {
    let mut document = serde_json::from_slice(&to_json(spec)).unwrap_or_default();
    mask(&mut document, &SPEC_SCHEMA, UnknownKeys::Keep);
    document
}

/// Masks the secrets in a document that has this schema. Returns their texts.
pub fn mask(document: &mut Value, schema: &Value, unknown_keys: UnknownKeys) -> Vec<String> {
    let mut masker = Masker {
        root: schema,
        unknown_keys,
        removed: Vec::new(),
    };
    masker.mask(document, schema, schema);
    masker.removed
}

/// Returns an error for the first mask in a value. `key` is the place of that value.
pub(crate) fn find_mask(key: &str, value: &Value) -> Option<Finding> {
    match value {
        Value::String(text) => {
            let query = text.split_once('?').map(|(_, query)| query);
            let parts = [Some(text.as_str()), query, credentials_of(text)];
            parts.contains(&Some(MASK)).then(|| Finding {
                key: key.to_owned(),
                problem: format!("`{MASK}` stands for a secret that a viewer may not read"),
                remedy: "write the real value; an admin gets it with `twinsite spec show`"
                    .to_owned(),
            })
        }
        Value::Array(items) => {
            let mut numbered = items.iter().zip(1..);
            numbered.find_map(|(item, number)| find_mask(&format!("{key}[{number}]"), item))
        }
        Value::Object(table) => table.iter().find_map(|(name, item)| {
            let separator = if key.is_empty() { "" } else { "." };
            find_mask(&format!("{key}{separator}{name}"), item)
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}

struct Masker<'a> {
    /// The whole schema, to which references point.
    root: &'a Value,
    unknown_keys: UnknownKeys,
    removed: Vec<String>,
}

impl Masker<'_> {
    /// Masks a value that has this schema, and lies in a table with the schema `outer`.
    fn mask(&mut self, value: &mut Value, schema: &Value, outer: &Value) {
        let resolved = resolve(schema, self.root);
        // The tables of `not` and `all` have the keys of the table around them.
        let resolved = if resolved["additionalProperties"] == true {
            outer
        } else {
            resolved
        };

        match (schema[MARK].as_str(), value) {
            (Some("query"), Value::String(text)) => self.mask_url(text),
            (None, Value::Array(items)) if resolved["items"].is_object() => {
                for item in items {
                    self.mask(item, &resolved["items"], outer);
                }
            }
            (None, Value::Object(table)) => {
                for (name, value) in table {
                    match key_schema(resolved, name) {
                        Some(schema) => self.mask(value, schema, resolved),
                        None if self.unknown_keys == UnknownKeys::Mask => self.mask_all(value),
                        None => {}
                    }
                }
            }
            (None, _) if self.unknown_keys == UnknownKeys::Keep => {}
            (None, value) if !value.is_array() && resolved["properties"].is_null() => {}
            (_, value) => self.mask_all(value),
        }
    }

    fn mask_url(&mut self, url: &mut String) {
        if let Some((path, query)) = url.clone().split_once('?') {
            self.removed.push(query.to_owned());
            *url = format!("{path}?{MASK}");
        }
        if let Some(credentials) = credentials_of(url).map(str::to_owned) {
            *url = url.replacen(&format!("//{credentials}@"), &format!("//{MASK}@"), 1);
            self.removed.push(credentials);
        }
    }

    /// Masks all values, and keeps the names of users and headers.
    fn mask_all(&mut self, value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.mask_all(item)),
            Value::Object(table) => table.values_mut().for_each(|item| self.mask_all(item)),
            Value::String(text) if !text.is_empty() => {
                self.removed.push(std::mem::replace(text, MASK.to_owned()));
            }
            Value::Number(_) => *value = MASK.into(),
            Value::Null | Value::Bool(_) | Value::String(_) => {}
        }
    }
}

/// Returns the `USER:PASSWORD` of a URL.
fn credentials_of(url: &str) -> Option<&str> {
    let authority = url.split_once("://")?.1.split(['/', '?']).next()?;
    Some(authority.rsplit_once('@')?.0)
}

/// Follows a reference, also that of an optional table.
fn resolve<'a>(schema: &'a Value, root: &'a Value) -> &'a Value {
    let schema = schema["anyOf"].get(0).unwrap_or(schema);
    schema["$ref"]
        .as_str()
        .and_then(|pointer| root.pointer(pointer.strip_prefix('#')?))
        .unwrap_or(schema)
}

/// Returns the schema of a key in a table, also in one whose keys the operator chooses.
pub fn key_schema<'a>(table: &'a Value, name: &str) -> Option<&'a Value> {
    let by_pattern = || table["patternProperties"].as_object()?.values().next();
    let any = || Some(&table["additionalProperties"]).filter(|schema| schema.is_object());
    table["properties"]
        .get(name)
        .or_else(by_pattern)
        .or_else(any)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{from_json, stored_from_json};
    use crate::{Command, samples};

    const ROUTE: &str = r#"
        name = "board"
        basic_auth.users.anna = "$2y$10$SECRETZr7cJ3kXb5sT8vNeW2hL6pD4fA1gY7iO3uE9zC5xV8nB0qK"
        request_headers.set.Authorization = "Bearer SECRET"
        request_headers.replace = [{ name = "Cookie", regex = "SECRET", replace = "SECRET" }]
        match.not = [{ headers.X-Key = "SECRET", all = [{ header_regex.X-Key = "SECRET" }] }]
        match.after_rewrite = [{ find = "SECRET", replace = "SECRET" }]
        rewrite = [{ to = "/v2{path}?token=SECRET" }]
        error_pages = [{ body = "Sorry", headers.X-Key = "SECRET" }]
    "#;

    #[test]
    fn a_masked_specification_can_be_read_but_not_applied() {
        let mut spec = samples::sound_spec();
        let redirect = "name = 'a'\npath = '/a'\nredirect.to = 'https://u:SECRET@example.org/'";
        spec.routes = [ROUTE, redirect]
            .map(|it| toml::from_str(it).unwrap())
            .into();
        from_json(&to_json(&spec)).unwrap();

        let masked = masked_spec(&spec).to_string();
        assert!(!masked.contains("SECRET"), "{masked}");
        stored_from_json(masked.as_bytes()).unwrap();

        let error = from_json(masked.as_bytes()).unwrap_err().to_string();
        assert!(
            error.contains("route[1].") && error.contains("a viewer may not read"),
            "{error}"
        );
    }

    #[test]
    fn every_sample_stays_readable_when_it_is_masked() {
        for (name, proposal) in samples::proposals() {
            if let Command::ApplySpec { spec } = proposal.command {
                let masked = masked_spec(&spec).to_string();
                let read = stored_from_json(masked.as_bytes()).expect(name);
                assert_eq!((&read.nodes, &read.redis), (&spec.nodes, &spec.redis));
            }
        }
    }
}
