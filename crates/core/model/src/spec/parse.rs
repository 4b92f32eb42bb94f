//! Reading and writing the specification.

use super::values::sizes;
use super::{ClusterSpec, SPEC_VERSION, to_json, validate};
use crate::schema::secrets::find_mask;
use schemars::JsonSchema;
use serde::Deserialize;
use std::fmt;
use twinsite_diagnostics::{Diagnostic, FileError, KeyPositions, first_lines, parse_toml};

/// Maximum size of a specification's text, in bytes.
pub const SPEC_TEXT_BYTES_MAX: usize = 8 << 20;

/// Error in a specification. Each problem has one line with its location and remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The text cannot be parsed.
    #[error("{0}")]
    Syntax(Diagnostic),
    /// The text uses another version of the format.
    #[error(
        "version = {found}: this program reads version {SPEC_VERSION}; upgrade this node, or \
         write the older format"
    )]
    Version {
        /// The version in the text.
        found: u32,
    },
    /// Validation failed.
    #[error("{}", first_lines(.0))]
    Invalid(Vec<validate::Finding>),
}

impl SpecError {
    /// Locates each problem in the TOML text that it came from.
    pub fn in_file(&self, file: impl fmt::Display, text: &str) -> FileError {
        let diagnostics = match self {
            Self::Syntax(diagnostic) => vec![diagnostic.clone()],
            Self::Version { .. } => {
                vec![Diagnostic {
                    key: None,
                    ..KeyPositions::of(text).diagnostic("version", self.to_string())
                }]
            }
            Self::Invalid(findings) => {
                let keys = KeyPositions::of(text);
                let locate = |finding: &validate::Finding| {
                    keys.diagnostic(
                        &finding.key,
                        format!("{}; {}", finding.problem, finding.remedy),
                    )
                };
                findings.iter().map(locate).collect()
            }
        };

        FileError {
            file: file.to_string(),
            diagnostics,
        }
    }

    fn syntax(problem: impl fmt::Display) -> Self {
        Self::Syntax(Diagnostic::new(problem.to_string()))
    }
}

/// Reads and validates a specification in TOML, the form that operators write.
#[inline] // compiles the large TOML code in the callers, which need no optimisation
pub fn from_toml(text: &str) -> Result<ClusterSpec, SpecError> {
    successor_from_toml(text, None)
}

/// Like [`from_toml`], but accepts the errors that the former specification has too.
#[inline] // as `from_toml`
pub fn successor_from_toml(
    text: &str,
    former: Option<&ClusterSpec>,
) -> Result<ClusterSpec, SpecError> {
    validated(stored_from_toml(text)?, former)
}

/// Reads a copy of a cluster's specification, without validation. The loss of nodes can leave
/// errors in it.
#[inline] // as `from_toml`
pub fn stored_from_toml(text: &str) -> Result<ClusterSpec, SpecError> {
    check_length(text.len())?;
    check_preview(&parse_toml(text).map_err(SpecError::Syntax)?)?;
    parse_toml(text)
        .map(ClusterSpec::with_inherited_ports)
        .map(ClusterSpec::with_complete_spares)
        .map_err(|mut diagnostic| {
            if diagnostic
                .key
                .as_ref()
                .is_some_and(|key| key.ends_with(".announced_ip"))
            {
                diagnostic.message += "; a host name belongs in `announced_name` beside it";
            }
            SpecError::Syntax(diagnostic)
        })
}

/// Reads and validates a specification in JSON, as the log keeps it.
pub fn from_json(text: &[u8]) -> Result<ClusterSpec, SpecError> {
    successor_from_json(text, None)
}

/// Like [`successor_from_toml`], for JSON.
pub fn successor_from_json(
    text: &[u8],
    former: Option<&ClusterSpec>,
) -> Result<ClusterSpec, SpecError> {
    validated(stored_from_json(text)?, former)
}

/// Like [`stored_from_toml`], for JSON.
pub fn stored_from_json(text: &[u8]) -> Result<ClusterSpec, SpecError> {
    check_length(text.len())?;
    check_preview(&serde_json::from_slice(text).map_err(SpecError::syntax)?)?;
    serde_json::from_slice(text)
        .map(ClusterSpec::with_inherited_ports)
        .map(ClusterSpec::with_complete_spares)
        .map_err(SpecError::syntax)
}

/// Writes a specification as TOML. Fails for numbers that TOML cannot hold (above 2^63 - 1).
#[inline] // as `from_toml`
pub fn to_toml(spec: &ClusterSpec) -> Result<String, SpecError> {
    toml::to_string(&spec.without_inherited_lists()).map_err(SpecError::syntax)
}

/// The parts that are checked before the rest is parsed. The syntax depends on the version.
#[derive(Deserialize, JsonSchema)]
struct Preview {
    version: u32,
    #[serde(default)]
    route: serde_json::Value,
    #[serde(default)]
    floating_ip: serde_json::Value,
}

fn check_length(bytes: usize) -> Result<(), SpecError> {
    if bytes > SPEC_TEXT_BYTES_MAX {
        return Err(SpecError::syntax(format!(
            "{bytes} bytes are too many: the limit is {SPEC_TEXT_BYTES_MAX}"
        )));
    }
    Ok(())
}

fn check_preview(preview: &Preview) -> Result<(), SpecError> {
    if preview.version != SPEC_VERSION {
        return Err(SpecError::Version {
            found: preview.version,
        });
    }
    if let Some(finding) = sizes::too_many_regexes(&preview.route)
        .or_else(|| validate::missing_provider(&preview.floating_ip))
    {
        return Err(SpecError::Invalid(vec![finding]));
    }
    Ok(())
}

fn validated(spec: ClusterSpec, former: Option<&ClusterSpec>) -> Result<ClusterSpec, SpecError> {
    let new_findings =
        |check: &dyn Fn(&ClusterSpec) -> Vec<validate::Finding>| match (check(&spec), former) {
            (findings, Some(former)) if !findings.is_empty() => {
                validate::not_among(findings, &check(former))
            }
            (findings, _) => findings,
        };

    let as_value = |spec: &ClusterSpec| serde_json::from_slice(&to_json(spec)).unwrap_or_default();

    // A mask comes first, because it causes other errors whose remedies would mislead.
    let mut findings = new_findings(&|spec| find_mask("", &as_value(spec)).into_iter().collect());
    if findings.is_empty() {
        findings = new_findings(&validate::check);
    }

    // `State::apply` runs only `validate::check`, so these rules change no replay of an old log.
    if findings.is_empty() {
        findings =
            new_findings(&|spec| sizes::oversized("", &as_value(spec)).into_iter().collect());
    }
    if findings.is_empty() {
        findings = new_findings(&validate::check_closed_paths);
    }

    if findings.is_empty() {
        Ok(spec)
    } else {
        Err(SpecError::Invalid(findings))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::sound_text;
    use crate::spec::ProviderKind;

    fn error(text: &str) -> String {
        from_toml(text)
            .unwrap_err()
            .in_file("cluster.toml", text)
            .to_string()
    }

    #[test]
    fn common_mistakes_get_a_remedy() {
        for (right, wrong, remedy) in [
            (
                "peer = ",
                "peer = \"gra1.example.org:7100\" # ",
                "an IP address with a port",
            ),
            ("\nports = ", "\nports = 80 # ", "a list in brackets"),
            ("[[site]]", "[site]", "duplicate key"),
            ("[[floating_ip]]", "[floating_ip]", "duplicate key"),
            (
                "version = 1",
                "version = 1\ntiming.lease = 90",
                "write a duration with its unit",
            ),
        ] {
            let message = error(&sound_text().replace(right, wrong));
            assert!(message.contains(remedy), "{message}");
        }
    }

    #[test]
    fn a_syntax_error_names_file_line_and_column_in_one_line() {
        let unknown = sound_text().replace("[[site]]\nname = \"sbg\"", "[[site]]\nnaem = \"sbg\"");
        let message = error(&unknown);
        assert!(
            message.starts_with(
                "cluster.toml:11:1: site[2].naem: unknown key `naem`; did you mean `name`?"
            ),
            "{message}"
        );
        assert_eq!(message.lines().count(), 1, "{message}");

        let wrong_type = sound_text().replace("id = 3", "id = \"three\"");
        let message = error(&wrong_type);
        assert!(
            message.starts_with("cluster.toml:35:6: node[3].id: the string"),
            "{message}"
        );

        let bad_name = sound_text().replace("name = \"gra-1\"", "name = \"Gra 1\"");
        assert!(
            error(&bad_name).contains("`Gra 1` is not a name"),
            "{}",
            error(&bad_name)
        );

        let bad_duration = format!("{}\n[timing]\nlease = \"3 parsecs\"\n", sound_text());
        assert!(
            error(&bad_duration).contains("write it with a unit"),
            "{}",
            error(&bad_duration)
        );

        let message = error("version = 1\ncluster = \"x");
        assert!(message.starts_with("cluster.toml:2:"), "{message}");
        assert_eq!(message.lines().count(), 1, "{message}");
    }

    #[test]
    fn a_wrong_version_is_reported_before_unknown_keys() {
        let newer = sound_text().replace("version = 1", "version = 2\nnew_key = true");
        assert_eq!(from_toml(&newer), Err(SpecError::Version { found: 2 }));
        assert!(error("cluster = \"x\"").contains("the key `version` is missing"));
    }

    #[test]
    fn a_routed_address_needs_server_names() {
        let address = "address = \"127.0.0.10\"\nports = [8080]\nprovider = \"loopback\"";
        let routed = "address = \"203.0.113.10\"\nports = [8080]\nprovider = \"hetzner-robot\"";
        let text = sound_text().replace(address, routed);
        assert!(
            error(&text).contains("node[1] (gra-1).provider_server: "),
            "{}",
            error(&text)
        );

        let mut text = text;
        for (node, server) in [
            ("gra-1", "192.0.2.1"),
            ("gra-2", "192.0.2.2"),
            ("sbg-1", "192.0.2.3"),
        ] {
            text = text.replace(
                &format!("name = \"{node}\""),
                &format!("name = \"{node}\"\nserver = \"{server}\""),
            );
        }

        assert_eq!(error(&text).lines().count(), 1, "{}", error(&text));
        let text = text.replace(
            "name = \"sbg-2\"",
            "name = \"sbg-2\"\nserver = \"192.0.2.4\"",
        );
        let spec = from_toml(&text).unwrap();
        assert_eq!(spec.floating_ips[0].provider, ProviderKind::HetznerRobot);
        assert_eq!(from_json(&to_json(&spec)), Ok(spec));
    }

    #[test]
    fn every_finding_has_a_line_of_its_own() {
        let message = error(
            &sound_text()
                .replace("ports = [8080]", "ports = [0]")
                .replace("id = 3", "id = 1"),
        );
        assert_eq!(message.lines().count(), 2, "{message}");
        assert!(
            message.starts_with("cluster.toml:35:1: node[3] (sbg-1).id: `1` is already used"),
            "{message}"
        );
    }

    #[test]
    fn renamed_keys_have_two_names_and_are_stored_under_the_former() {
        let with = |timeout, ca_file, server| {
            let text =
                sound_text().replace("id = 3", &format!("id = 3\n{server} = \"ns3.example\""));
            let upstream =
                "name = \"tls\"\nsite = \"gra\"\naddress = \"10.9.9.9:1\"\nprotocol = \"https\"";
            from_toml(&format!(
                "{text}\n\
                 [redis]\n\
                 {timeout} = \"7s\"\n\
                 [[upstream]]\n\
                 {upstream}\n\
                 tls.{ca_file} = \"/ca\""
            ))
            .unwrap()
        };
        let spec = with("timeout", "ca_file", "provider_server");
        assert_eq!(spec, with("patience", "authorities", "server"));

        let stored = String::from_utf8(to_json(&spec)).unwrap();
        for key in [
            r#""timeout":"7s""#,
            r#""ca_file":"/ca""#,
            r#""provider_server":"ns3.example""#,
        ] {
            assert!(stored.contains(key), "{stored}");
        }

        let as_released = stored
            .replace(r#""timeout":"7s""#, r#""patience":"7s""#)
            .replace("ca_file", "authorities")
            .replace("provider_server", "server");
        assert_eq!(
            crate::apply::old_rules::counted_bytes(&spec),
            as_released.len()
        );
    }

    #[test]
    fn a_specification_survives_json() {
        let spec = from_toml(&sound_text()).unwrap();
        assert_eq!(from_json(&to_json(&spec)), Ok(spec));
        assert!(matches!(from_json(b"{}"), Err(SpecError::Syntax { .. })));
        assert!(matches!(
            from_json(br#"{"version":7,"x":1}"#),
            Err(SpecError::Version { found: 7 })
        ));
    }

    #[test]
    fn the_example_can_be_used_as_it_is() {
        let spec = from_toml(include_str!("../../../../../deploy/example/cluster.toml")).unwrap();
        assert_eq!(validate::warnings(&spec), []);
    }

    #[test]
    fn an_oversized_text_is_refused() {
        assert!(error(&" ".repeat(SPEC_TEXT_BYTES_MAX + 1)).contains("too many"));
    }
}
