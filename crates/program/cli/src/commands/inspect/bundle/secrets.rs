//! Masks the secrets in a support bundle.
//!
//! A key is marked where it is defined, with `x-secret` in its schema: `value` for the whole value,
//! and `query` for the text after `?`. A key that the schema lacks is masked too, because it may be
//! a mistyped secret one.

use serde_json::Value;
use std::collections::BTreeSet;

const MASK: &str = "***";
const MARK: &str = "x-secret";
/// Length from which a secret is also masked in logs and reports. A shorter one would hide ordinary
/// words and numbers.
const SEARCHED_BYTES_MIN: usize = 8;
/// Replaces a document in which the secrets cannot be found.
const LEFT_OUT: &str =
    "left out, because it has a syntax error and may hold secrets; see check.txt\n";

/// The secret values of the documents that were masked so far.
#[derive(Default)]
pub(super) struct Secrets(BTreeSet<String>);

impl Secrets {
    /// Returns a configuration without its secrets, and without its comments, which may hold former
    /// ones.
    pub(super) fn mask_toml(&mut self, text: &str, schema: &Value) -> String {
        let Ok(mut document) = toml::from_str::<Value>(text) else {
            return LEFT_OUT.to_owned();
        };
        self.mask(&mut document, schema, schema, schema);
        toml::to_string(&document).unwrap_or_else(|_| LEFT_OUT.to_owned())
    }

    /// Returns the output of `spec history --json` without the secrets of its specifications.
    pub(super) fn mask_history(&mut self, text: &str, schema: &Value) -> String {
        let Ok(mut history) = serde_json::from_str::<Value>(text) else {
            return String::new();
        };

        let earlier = history
            .get_mut("earlier")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten();
        for spec in earlier.filter_map(|earlier| earlier.get_mut("spec")) {
            self.mask(spec, schema, schema, schema);
        }
        format!("{history}\n")
    }

    /// Returns any text without the known secrets, and without the credentials in URLs.
    pub(super) fn mask_text(&self, text: &str) -> String {
        let mut known: Vec<_> = self.0.iter().collect();
        // One secret may contain another.
        known.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        without_passwords(
            &known
                .into_iter()
                .fold(text.to_owned(), |text, secret| without_word(&text, secret)),
        )
    }

    /// Masks a value that has this schema, and lies in a table with the schema `outer`.
    fn mask(&mut self, value: &mut Value, schema: &Value, outer: &Value, root: &Value) {
        let resolved = resolve(schema, root);
        // The tables of `not` and `all` have the keys of the table around them.
        let resolved = if resolved["additionalProperties"] == true {
            outer
        } else {
            resolved
        };

        match (schema[MARK].as_str(), value) {
            (Some("query"), Value::String(text)) => {
                if let Some((path, query)) = text.clone().split_once('?') {
                    self.remember(query);
                    *text = format!("{path}?{MASK}");
                }
            }
            (None, Value::Array(items)) if resolved["items"].is_object() => {
                for item in items {
                    self.mask(item, &resolved["items"], outer, root);
                }
            }
            (None, Value::Object(table)) => {
                for (name, value) in table {
                    match key_schema(resolved, name) {
                        Some(schema) => self.mask(value, schema, resolved, root),
                        None => self.mask_all(value),
                    }
                }
            }
            (None, value) if !value.is_array() && resolved["properties"].is_null() => {}
            (_, value) => self.mask_all(value),
        }
    }

    /// Masks all values, and keeps the names of users and headers.
    fn mask_all(&mut self, value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.mask_all(item)),
            Value::Object(table) => table.values_mut().for_each(|item| self.mask_all(item)),
            Value::Null | Value::Bool(_) => {}
            Value::String(text) => self.remember(&std::mem::replace(text, MASK.to_owned())),
            Value::Number(_) => *value = MASK.into(),
        }
    }

    fn remember(&mut self, secret: &str) {
        if secret.len() >= SEARCHED_BYTES_MIN {
            let in_json = Value::from(secret).to_string();
            self.0
                .extend([secret.to_owned(), in_json[1..in_json.len() - 1].to_owned()]);
        }
    }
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
fn key_schema<'a>(table: &'a Value, name: &str) -> Option<&'a Value> {
    let by_pattern = || table["patternProperties"].as_object()?.values().next();
    let any = || Some(&table["additionalProperties"]).filter(|schema| schema.is_object());
    table["properties"]
        .get(name)
        .or_else(by_pattern)
        .or_else(any)
}

/// Masks a text, except within a longer name such as that of a metric.
fn without_word(text: &str, word: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut end = 0;
    for (at, _) in text.match_indices(word) {
        if !text[..at].ends_with('_') && !text[at + word.len()..].starts_with('_') {
            clean.extend([&text[end..at], MASK]);
            end = at + word.len();
        }
    }
    clean + &text[end..]
}

/// Masks the credentials before the `@` in URLs such as `redis://user:password@host`.
fn without_passwords(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        clean += before;
        clean += "://";
        let end = after
            .find(|c: char| c.is_whitespace() || "/\"<>".contains(c))
            .unwrap_or(after.len());
        let host = after[..end].rfind('@').map_or(0, |at| at + 1);
        if host > 0 {
            clean += "***@";
        }
        clean += &after[host..end];
        rest = &after[end..];
    }
    clean + rest
}

#[cfg(test)]
mod tests;
