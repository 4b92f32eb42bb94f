//! Masks the secrets in a support bundle: in its configurations, and wherever else they occur.

use serde_json::Value;
use std::collections::BTreeSet;
use twinsite_model::schema::secrets::{self, MASK, UnknownKeys};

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
        self.mask(&mut document, schema);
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
            self.mask(spec, schema);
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

    fn mask(&mut self, document: &mut Value, schema: &Value) {
        for secret in secrets::mask(document, schema, UnknownKeys::Mask) {
            self.remember(&secret);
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
            clean.extend([MASK, "@"]);
        }
        clean += &after[host..end];
        rest = &after[end..];
    }
    clean + rest
}

#[cfg(test)]
mod tests;
