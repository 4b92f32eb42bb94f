//! Reading and writing the specification.

use super::{ClusterSpec, SPEC_VERSION, validate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum size of a specification's text, in bytes.
pub const SPEC_TEXT_BYTES_MAX: usize = 8 << 20;

/// Error in a specification. Each problem has one line with its location and remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The text cannot be parsed.
    #[error("{}{problem}", place.map_or_else(String::new, |place| format!("{place}: ")))]
    Syntax {
        /// The position, if known.
        place: Option<TextPosition>,
        /// The problem, in one line.
        problem: String,
    },
    /// The text uses another version of the format.
    #[error(
        "version = {found}: this program reads version {SPEC_VERSION}; upgrade this node, or write the older format"
    )]
    Version {
        /// The version in the text.
        found: u32,
    },
    /// Validation failed.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Invalid(Vec<validate::Finding>),
}

/// A position in a text. Lines and columns count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextPosition {
    /// The line.
    pub line: usize,
    /// The character within the line.
    pub column: usize,
}

impl fmt::Display for TextPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

impl SpecError {
    /// The error with the file's name before each line: `cluster.toml:12:5: ...`.
    pub fn in_file(&self, file: impl fmt::Display) -> String {
        match self {
            Self::Syntax { place: Some(_), .. } => format!("{file}:{self}"),
            Self::Syntax { place: None, .. } | Self::Version { .. } => format!("{file}: {self}"),
            Self::Invalid(findings) => {
                findings.iter().map(|finding| format!("{file}: {finding}")).collect::<Vec<_>>().join("\n")
            }
        }
    }

    fn in_toml(error: &toml::de::Error, text: &str) -> Self {
        let place = error.span().map(|span| {
            let before = text.get(..span.start).unwrap_or(text);
            let line_start = before.rfind('\n').map_or(0, |at| at + 1);
            TextPosition {
                line: before.matches('\n').count() + 1,
                column: before[line_start..].chars().count() + 1,
            }
        });
        Self::Syntax { place, problem: with_remedy(one_line(error.message())) }
    }

    fn in_json(error: &serde_json::Error) -> Self {
        Self::Syntax { place: None, problem: one_line(&error.to_string()) }
    }
}

fn one_line(message: &str) -> String {
    message.lines().map(str::trim).collect::<Vec<_>>().join(" ")
}

/// Reads and validates a specification in TOML, the form that operators write.
#[inline] // compiles the large TOML code in the callers, which need no optimisation
pub fn from_toml(text: &str) -> Result<ClusterSpec, SpecError> {
    if text.len() > SPEC_TEXT_BYTES_MAX {
        let problem = format!("{} bytes are too many: the limit is {SPEC_TEXT_BYTES_MAX}", text.len());
        return Err(SpecError::Syntax { place: None, problem });
    }
    let version: VersionOnly = toml::from_str(text).map_err(|error| SpecError::in_toml(&error, text))?;
    check_version(version)?;
    validated(toml::from_str(text).map_err(|error| SpecError::in_toml(&error, text))?)
}

/// Reads and validates a specification in JSON, as the log keeps it.
pub fn from_json(text: &[u8]) -> Result<ClusterSpec, SpecError> {
    let version: VersionOnly = serde_json::from_slice(text).map_err(|error| SpecError::in_json(&error))?;
    check_version(version)?;
    validated(serde_json::from_slice(text).map_err(|error| SpecError::in_json(&error))?)
}

/// Writes a specification, or a part of one, as the log keeps it.
#[allow(clippy::expect_used)] // see the message
pub fn to_json(part: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(part)
        .expect("every key of a specification is text, and no part of it fails to be written")
}

/// Writes a specification as TOML. Fails for numbers that TOML cannot hold (above 2^63 - 1).
#[inline] // as `from_toml`
pub fn to_toml(spec: &ClusterSpec) -> Result<String, SpecError> {
    toml::to_string(spec)
        .map_err(|error| SpecError::Syntax { place: None, problem: one_line(&error.to_string()) })
}

/// The version alone. It is parsed first, because the rest of the syntax depends on it.
#[derive(Deserialize, JsonSchema)]
struct VersionOnly {
    version: u32,
}

fn check_version(VersionOnly { version }: VersionOnly) -> Result<(), SpecError> {
    if version == SPEC_VERSION { Ok(()) } else { Err(SpecError::Version { found: version }) }
}

fn validated(spec: ClusterSpec) -> Result<ClusterSpec, SpecError> {
    let findings = validate::check(&spec);
    if findings.is_empty() { Ok(spec) } else { Err(SpecError::Invalid(findings)) }
}

/// Adds the remedy to messages of the TOML reader that name none.
fn with_remedy(problem: String) -> String {
    const REMEDIES: [(&str, &str); 5] = [
        (
            "invalid socket address syntax",
            "write an IP address and a port, such as \"10.1.0.1:7100\", not a host name",
        ),
        ("invalid IP address syntax", "write only an IP address, such as \"203.0.113.10\", not a host name"),
        ("map, expected a sequence", "write this table with double brackets, such as [[site]]"),
        ("expected a sequence", "write a list in brackets, such as [80]"),
        ("duplicate key", "write each key once, and repeated tables with double brackets, such as [[site]]"),
    ];
    match REMEDIES.iter().find(|(message, _)| problem.ends_with(message)) {
        Some((_, remedy)) => format!("{problem}: {remedy}"),
        None => problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::sound_text;
    use crate::spec::ProviderKind;

    fn error(text: &str) -> String {
        from_toml(text).unwrap_err().in_file("cluster.toml")
    }

    #[test]
    fn common_mistakes_get_a_remedy() {
        for (right, wrong, remedy) in [
            ("peer = ", "peer = \"gra1.example.org:7100\" # ", "an IP address and a port"),
            ("\nports = ", "\nports = 80 # ", "a list in brackets"),
            ("[[site]]", "[site]", "double brackets"),
            ("[[floating_ip]]", "[floating_ip]", "double brackets"),
        ] {
            let message = error(&sound_text().replace(right, wrong));
            assert!(message.contains(remedy), "{message}");
        }
    }

    #[test]
    fn a_syntax_error_names_file_line_and_column_in_one_line() {
        let unknown = sound_text().replace("[[site]]\nname = \"sbg\"", "[[site]]\nnaem = \"sbg\"");
        let message = error(&unknown);
        assert!(message.starts_with("cluster.toml:11:1: unknown field `naem`"), "{message}");
        assert_eq!(message.lines().count(), 1, "{message}");
        let wrong_type = sound_text().replace("id = 3", "id = \"three\"");
        let message = error(&wrong_type);
        assert!(message.starts_with("cluster.toml:35:6: invalid type"), "{message}");
        let bad_name = sound_text().replace("name = \"gra-1\"", "name = \"Gra 1\"");
        assert!(error(&bad_name).contains("`Gra 1` is not a name"), "{}", error(&bad_name));
        let bad_duration = format!("{}\n[timing]\nlease = \"3 parsecs\"\n", sound_text());
        assert!(error(&bad_duration).contains("write it with a unit"), "{}", error(&bad_duration));
        let message = error("version = 1\ncluster = \"x");
        assert!(message.starts_with("cluster.toml:2:"), "{message}");
        assert_eq!(message.lines().count(), 1, "{message}");
    }

    #[test]
    fn a_wrong_version_is_reported_before_unknown_keys() {
        let newer = sound_text().replace("version = 1", "version = 2\nnew_key = true");
        assert_eq!(from_toml(&newer), Err(SpecError::Version { found: 2 }));
        assert!(error("cluster = \"x\"").contains("missing field `version`"));
    }

    #[test]
    fn a_routed_address_needs_server_names() {
        let address = "address = \"127.0.0.10\"\nports = [8080]\nprovider = \"loopback\"";
        let routed = "address = \"203.0.113.10\"\nports = [8080]\nprovider = \"hetzner-robot\"";
        let text = sound_text().replace(address, routed);
        assert!(error(&text).contains("node[1] (gra-1).server: "), "{}", error(&text));
        let mut text = text;
        for (node, server) in [("gra-1", "192.0.2.1"), ("gra-2", "192.0.2.2"), ("sbg-1", "192.0.2.3")] {
            text = text
                .replace(&format!("name = \"{node}\""), &format!("name = \"{node}\"\nserver = \"{server}\""));
        }
        assert_eq!(error(&text).lines().count(), 1, "{}", error(&text));
        let text = text.replace("name = \"sbg-2\"", "name = \"sbg-2\"\nserver = \"192.0.2.4\"");
        let spec = from_toml(&text).unwrap();
        assert_eq!(spec.floating_ips[0].provider, ProviderKind::HetznerRobot);
        assert_eq!(from_json(&to_json(&spec)), Ok(spec));
    }

    #[test]
    fn every_finding_has_a_line_of_its_own() {
        let message =
            error(&sound_text().replace("ports = [8080]", "ports = [0]").replace("id = 3", "id = 1"));
        assert_eq!(message.lines().count(), 2, "{message}");
        assert!(message.lines().all(|line| line.starts_with("cluster.toml: ")), "{message}");
    }

    #[test]
    fn a_specification_survives_json() {
        let spec = from_toml(&sound_text()).unwrap();
        assert_eq!(from_json(&to_json(&spec)), Ok(spec));
        assert!(matches!(from_json(b"{}"), Err(SpecError::Syntax { .. })));
        assert!(matches!(from_json(br#"{"version":7,"x":1}"#), Err(SpecError::Version { found: 7 })));
    }

    #[test]
    fn the_example_can_be_used_as_it_is() {
        let spec = from_toml(include_str!("../../../../deploy/example/cluster.toml")).unwrap();
        assert_eq!(validate::warnings(&spec), []);
    }

    #[test]
    fn an_oversized_text_is_refused() {
        assert!(error(&" ".repeat(SPEC_TEXT_BYTES_MAX + 1)).contains("too many"));
    }
}
