use super::*;
use serde::Deserialize;
use std::net::{IpAddr, SocketAddr};
use twinsite_fuzz::mutated;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(dead_code, reason = "only the errors are tested")]
struct Sample {
    name: String,
    enabled: bool,
    health: Health,
    node: Vec<Node>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(dead_code, reason = "only the errors are tested")]
struct Health {
    response_timeout: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(dead_code, reason = "only the errors are tested")]
struct Node {
    peer: SocketAddr,
    address: IpAddr,
    ports: Vec<u16>,
}

const SAMPLE: &str = r#"name = "meet"
enabled = true
[health]
response_timeout = "9s"
[[node]]
peer = "10.0.0.1:1"
address = "10.0.0.2"
ports = [80]
"#;

/// Each mistake as the right text, its replacement, and the start of the message.
#[rustfmt::skip]
const MISTAKES: &[(&str, &str, &str)] = &[
    ("true", "yes", "2:11: enabled: string values must be quoted"),
    ("true", "\"yes\"", "2:11: enabled: the string \"yes\" is not allowed here; write true or false"),
    ("\"9s\"", "9s", "4:20: health.response_timeout: string values must be quoted"),
    ("\"meet\"", "9", "1:8: name: the integer `9` is not allowed here; write text in quotes"),
    ("name = \"meet\"", "# x\nnaem = \"meet\"", "2:1: naem: unknown key `naem`; did you mean `name`?"),
    ("response_timeout", "Response-Timeout",
        "4:1: health.Response-Timeout: unknown key `Response-Timeout`; did you mean \
         `response_timeout`?"),
    ("ports", "zzz", "8:1: node[1].zzz: unknown key `zzz`; write one of: peer, address, ports"),
    ("enabled = true\n", "", "1:1: the key `enabled` is missing; add it"),
    ("ports = [80]", "", "5:1: node[1]: the key `ports` is missing; add it"),
    ("[[node]]", "[node]", "5:1: node: this table is one of a list; write [[node]]"),
    ("[health]", "[[health]]", "3:1: health[1]: this table cannot be repeated; write [health]"),
    ("[health]\nresponse_timeout", "health", "3:10: health: the string \"9s\" is not allowed here; write a table"),
    ("[80]", "80", "8:9: node[1].ports: the integer `80` is not allowed here; write a list in brackets"),
    ("[80]", "[80800]",
        "8:10: node[1].ports[1]: the integer `80800` is not allowed here; write a whole number \
         from 0 to 65535"),
    ("10.0.0.1:1", "gra1:1", "6:8: node[1].peer: this is not an IP address with a port"),
    ("10.0.0.2", "10.0.0.2/32", "7:11: node[1].address: this is not an IP address;"),
];

/// Syntax errors as the right text, its replacement, and a part of the message. The parser chooses
/// the column.
const SYNTAX_ERRORS: &[(&str, &str, &str)] = &[
    ("name =", "name\u{a0}=", "U+00A0"),
    ("\"meet\"", "\"meet”", "U+201D"),
    ("\"meet\"", r#""C:\data""#, "escape"),
    ("true\n", "true # a\r", "carriage return"),
    ("true", "true\nenabled = true", "duplicate key"),
];

fn error(right: &str, wrong: &str) -> String {
    parse_toml::<Sample>(&SAMPLE.replacen(right, wrong, 1))
        .unwrap_err()
        .to_string()
}

#[test]
fn mistakes_get_position_key_and_remedy() {
    parse_toml::<Sample>(SAMPLE).unwrap();
    let messages = MISTAKES
        .iter()
        .map(|(right, wrong, expected)| (error(right, wrong), expected));
    let wrong: Vec<_> = messages
        .filter(|(message, expected)| !message.starts_with(*expected))
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn syntax_errors_name_their_cause() {
    let messages = SYNTAX_ERRORS
        .iter()
        .map(|(right, wrong, expected)| (error(right, wrong), expected));
    let wrong: Vec<_> = messages
        .filter(|(message, expected)| !message.contains(*expected))
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_key_is_found_by_its_path() {
    let text = format!("{SAMPLE}[[node]]\n  peer = 1\n");
    let keys = KeyPositions::of(&text);
    let position = |key| {
        keys.diagnostic(key, "")
            .position
            .map(|position| position.to_string())
    };
    assert_eq!(position("node[2] (gra-2).peer").unwrap(), "10:3");
    assert_eq!(position("node[2] (gra-2).omitted").unwrap(), "9:1");
    assert_eq!(position("health.response_timeout").unwrap(), "4:1");
    assert_eq!(position("omitted.peer"), None);
}

proptest::proptest! {
    #![proptest_config(twinsite_fuzz::config())]

    /// Any bytes give a value or one bounded line without control characters.
    #[test]
    fn fuzz_toml_errors(bytes in mutated(vec![SAMPLE.as_bytes().to_vec()])) {
        if let Err(error) = crate::encoding::decode(&bytes).and_then(|text| parse_toml::<Sample>(&text)) {
            let line = error.to_string();
            proptest::prop_assert!(line.len() < 1_300 && !line.contains(char::is_control), "{}", line);
        }
    }
}
