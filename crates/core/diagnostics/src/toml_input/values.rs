//! Explains valid TOML with wrong keys or values. serde's messages name Rust types and no remedy.

/// Minimum Jaro similarity of a suggestion.
const SIMILARITY_MIN: f64 = 0.8;

/// The start of serde's message about an unknown key. serde gives its errors only as text.
pub(super) const UNKNOWN_FIELD: &str = "unknown field `";

/// Returns the problem and the remedy. `line` is the line of the mistake. Messages of our own types
/// pass unchanged.
pub(super) fn explain(problem: &str, key: &str, line: &str) -> String {
    if let Some(rest) = problem.strip_prefix(UNKNOWN_FIELD) {
        unknown("key", rest)
    } else if let Some(rest) = problem.strip_prefix("unknown variant `") {
        unknown("value", rest)
    } else if let Some(name) = problem.strip_prefix("missing field ") {
        format!("the key {name} is missing; add it")
    } else if let Some(name) = problem.strip_prefix("duplicate field ") {
        format!("the key {name} is also given under its former name; remove one of them")
    } else if problem == "invalid socket address syntax" {
        "this is not an IP address with a port; write it like \"10.1.0.1:7100\" or \
         \"[2001:db8::1]:7100\", not as a host name"
            .to_owned()
    } else if problem.starts_with("invalid IP") && problem.ends_with("address syntax") {
        "this is not an IP address; write it like \"203.0.113.10\", without port, prefix length \
         or spaces"
            .to_owned()
    } else if let Some((found, expected)) = problem
        .strip_prefix("invalid ")
        .and_then(|rest| rest.rsplit_once(", expected "))
    {
        mismatch(
            found.split_once(": ").map_or(found, |(_, found)| found),
            expected,
            key,
            line.trim_start(),
        )
    } else {
        problem.to_owned()
    }
}

/// Suggests the most similar known name. `rest` is serde's message after the backtick that opens
/// the unknown name.
fn unknown(kind: &str, rest: &str) -> String {
    let Some((name, list)) = rest.rsplit_once("`, expected ") else {
        return format!("unknown {kind}; remove it");
    };

    let known: Vec<_> = list.split('`').skip(1).step_by(2).collect();
    let written = name.chars().take(64).collect::<String>().to_lowercase();
    let similarities = known
        .iter()
        .map(|known| (strsim::jaro(&written, known), known));
    match similarities.max_by(|one, other| one.0.total_cmp(&other.0)) {
        Some((similarity, known)) if similarity >= SIMILARITY_MIN => {
            format!("unknown {kind} `{name}`; did you mean `{known}`?")
        }
        _ => format!(
            "unknown {kind} `{name}`; write one of: {}",
            known.join(", ")
        ),
    }
}

/// Explains a value of the wrong type or size.
fn mismatch(found: &str, expected: &str, key: &str, line: &str) -> String {
    let table: String = key
        .split('[')
        .map(|part| part.rsplit(']').next().unwrap_or(part))
        .collect();
    if line.starts_with("[[")
        && (found == "map" || found == "sequence" || found.starts_with("length"))
    {
        return format!("this table cannot be repeated; write [{table}]");
    }

    let remedy = match expected {
        "a sequence" if found == "map" => {
            return format!("this table is one of a list; write [[{table}]]");
        }
        "a sequence" => "a list in brackets, such as [80] or [\"a\"]".to_owned(),
        "a boolean" => "true or false, without quotes".to_owned(),
        "a string" | "path string" => "text in quotes".to_owned(),
        "u8" => whole_number(u8::MAX.into()),
        "u16" => whole_number(u16::MAX.into()),
        "u32" => whole_number(u32::MAX.into()),
        "u64" | "usize" => "a whole number that is not negative, without quotes".to_owned(),
        "f32" | "f64" => "a number without quotes".to_owned(),
        "socket address" => "an IP address with a port, in quotes".to_owned(),
        "IP address" => "an IP address in quotes".to_owned(),
        _ if expected == "a map" || expected.starts_with("struct ") => {
            "a table, such as { key = value }".to_owned()
        }
        _ => expected.to_owned(),
    };

    let found = match found {
        "map" => "a table".to_owned(),
        "sequence" => "a list".to_owned(),
        _ if found.starts_with("length") => format!("a list of {found}"),
        _ => format!("the {found}"),
    };
    format!("{found} is not allowed here; write {remedy}")
}

fn whole_number(max: u64) -> String {
    format!("a whole number from 0 to {max}, without quotes")
}
