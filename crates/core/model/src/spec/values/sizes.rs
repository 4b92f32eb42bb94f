//! Size limits that hold for every key of a specification. They apply to a user's input, never to a
//! specification that is already in the replicated log.

use crate::spec::validate::Finding;
use serde_json::Value;

/// Maximum number of regular expressions in all routes. Each may take 64 KiB on every node.
pub const REGEXES_MAX: usize = 2_000;
/// Maximum number of entries in a list without a stricter limit of its own.
pub const LIST_ENTRIES_MAX: usize = 10_000;
/// Maximum length of a text without a stricter limit of its own, in bytes.
pub const TEXT_BYTES_MAX: usize = 16 * 1_024;
/// Maximum length of a pattern in `hide`, in bytes.
const PATTERN_BYTES_MAX: usize = 1_024;

/// Checks the number of regular expressions. `routes` is not typed yet, because that would compile
/// them.
pub(crate) fn too_many_regexes(routes: &Value) -> Option<Finding> {
    let count = count_regexes(routes);
    (count > REGEXES_MAX).then(|| Finding {
        key: "route".to_owned(),
        problem: format!(
            "there are {count} regular expressions, and at most {REGEXES_MAX} are allowed"
        ),
        remedy: "match with `hosts`, `path` or `paths`, or join alternatives with `|`".to_owned(),
    })
}

fn count_regexes(value: &Value) -> usize {
    let of_entry = |(key, value): (&String, &Value)| match (key.as_str(), value) {
        ("regex" | "path_regex", Value::String(_)) => 1,
        ("header_regex", Value::Object(headers)) => headers.len(),
        _ => count_regexes(value),
    };
    match value {
        Value::Array(items) => items.iter().map(count_regexes).sum(),
        Value::Object(table) => table.iter().map(of_entry).sum(),
        _ => 0,
    }
}

/// Returns an error for the first list or text within `value` that is too long. `key` is its path,
/// such as `route[1].hosts`, and is empty for the whole. Positions in a path count from 1.
pub(crate) fn oversized(key: &str, value: &Value) -> Option<Finding> {
    let finding = |problem, remedy| {
        Some(Finding {
            key: key.to_owned(),
            problem,
            remedy,
        })
    };

    // An entry of a route's `files.hide` has a stricter limit. It is a wildcard pattern, which the
    // file server matches against each requested path.
    let text_max = if key.contains(".files.hide[") {
        PATTERN_BYTES_MAX
    } else {
        TEXT_BYTES_MAX
    };

    match value {
        Value::String(text) if text.len() > text_max => finding(
            format!("it has {} bytes", text.len()),
            format!("write at most {text_max}"),
        ),
        Value::Array(items) if items.len() > LIST_ENTRIES_MAX => finding(
            format!("there are {}", items.len()),
            format!("write at most {LIST_ENTRIES_MAX} entries"),
        ),
        Value::Array(items) => items
            .iter()
            .zip(1..)
            .find_map(|(item, number)| oversized(&format!("{key}[{number}]"), item)),
        Value::Object(table) => {
            let dot = if key.is_empty() { "" } else { "." };
            table
                .iter()
                .find_map(|(name, value)| oversized(&format!("{key}{dot}{name}"), value))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::sound_spec;
    use crate::spec::{ClusterSpec, RouteSpec, from_json, from_toml, to_json, to_toml};

    /// Reads a specification as TOML and as JSON, and returns the common error.
    fn error(spec: &ClusterSpec) -> Option<String> {
        let error = from_json(&to_json(spec)).err();
        assert_eq!(from_toml(&to_toml(spec).unwrap()).err(), error);
        error.map(|error| error.to_string())
    }

    #[test]
    fn regular_expressions_are_counted_over_all_routes() {
        let mut spec = sound_spec();
        let route = |number| {
            let text = format!(
                "name = 'r{number}'\n\
                 hosts = ['r{number}.example.org']\n\
                 rewrite = [{{ regex = 'a', replace = 'b' }}]\n\
                 match = {{ path_regex = 'a', header_regex = {{ a = 'a' }}, not = [{{ path_regex \
                 = 'b' }}] }}"
            );
            toml::from_str::<RouteSpec>(&text).unwrap()
        };
        spec.routes = (0..REGEXES_MAX / 4).map(route).collect();
        assert_eq!(error(&spec), None);

        spec.routes.push(route(9_999));
        assert!(
            error(&spec)
                .unwrap()
                .starts_with("route: there are 2004 regular expressions")
        );
    }

    #[test]
    fn a_list_or_text_without_its_own_limit_has_the_general_one() {
        let mut spec = sound_spec();
        spec.routes[0].matches.ports = vec![80; LIST_ENTRIES_MAX];
        assert_eq!(error(&spec), None);
        spec.routes[0].matches.ports.push(80);
        assert_eq!(
            error(&spec).unwrap(),
            "route[1].match.ports: there are 10001; write at most 10000 entries"
        );

        let mut spec = sound_spec();
        let suffix = |bytes| {
            vec![toml::from_str(&format!("strip_suffix = '{}'", "x".repeat(bytes))).unwrap()]
        };
        spec.routes[0].rewrite = suffix(TEXT_BYTES_MAX);
        assert_eq!(error(&spec), None);
        spec.routes[0].rewrite = suffix(TEXT_BYTES_MAX + 1);
        assert!(
            error(&spec)
                .unwrap()
                .starts_with("route[1].rewrite[1].strip_suffix: it has 16385 bytes")
        );
    }
}
