//! Reference of all configuration keys, generated from a file's schema: as a manual page, and for
//! `docs/reference/configuration.md`.

use clap_mangen::roff::{Roff, bold, roman};
use serde_json::Value;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{Profile, Timing};

/// The tables of `cluster.toml` that every cluster has. The reference begins with them.
const FIRST_TABLES: [&str; 5] = ["site", "node", "upstream", "floating_ip", "route"];

/// A TOML table and its keys.
struct KeyTable {
    /// Header, such as `[[route]]`. Empty for the top level.
    header: String,
    description: String,
    keys: Vec<KeyEntry>,
}

impl KeyTable {
    /// Returns the place of this table's outermost table in [`FIRST_TABLES`], or the place behind
    /// them all.
    fn rank(&self) -> usize {
        let path = self.header.trim_matches(['[', ']']);
        let outermost = path.split('.').next().unwrap_or(path);

        FIRST_TABLES
            .iter()
            .position(|name| *name == outermost)
            .unwrap_or(FIRST_TABLES.len())
    }
}

struct KeyEntry {
    name: String,
    /// The default in TOML, `required` or `not set`.
    default: String,
    /// Description, followed by the allowed words.
    description: String,
}

/// Follows references and `Option`s to the schema of the value.
fn resolve<'a>(root: &'a Value, schema: &'a Value) -> &'a Value {
    let target = schema["$ref"]
        .as_str()
        .and_then(|reference| root.pointer(reference.strip_prefix('#')?));
    let choice = || {
        schema["anyOf"]
            .as_array()?
            .iter()
            .find(|choice| choice["type"] != "null")
    };
    target
        .or_else(choice)
        .map_or(schema, |inner| resolve(root, inner))
}

fn description(schema: &Value) -> String {
    schema["description"]
        .as_str()
        .unwrap_or_default()
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the alternatives of an enumeration, each with its description.
fn alternatives(schema: &Value) -> impl Iterator<Item = String> {
    schema["oneOf"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|choice| {
            let value = match choice["required"][0].as_str() {
                Some(key) => format!("{{ {key} = ... }}"),
                None => choice.get("const").unwrap_or(&choice["enum"]).to_string(),
            };
            format!("`{value}`: {}", description(choice))
        })
}

/// Appends a table, and then the tables inside it.
fn collect(root: &Value, table: KeyTable, path: &str, schema: &Value, tables: &mut Vec<KeyTable>) {
    let index = tables.len();
    tables.push(table);

    let properties = schema["properties"].as_object().into_iter().flatten();
    for (name, property) in properties {
        let value = resolve(root, property);
        let element = value
            .get("items")
            .map_or(value, |items| resolve(root, items));
        if element.get("properties").is_some() {
            let path = if path.is_empty() {
                name.clone()
            } else {
                format!("{path}.{name}")
            };
            let header = if value.get("items").is_some() {
                format!("[[{path}]]")
            } else {
                format!("[{path}]")
            };

            let table = KeyTable {
                header,
                description: description(property),
                keys: Vec::new(),
            };
            collect(root, table, &path, element, tables);
            continue;
        }

        let is_required = schema["required"]
            .as_array()
            .is_some_and(|keys| keys.iter().any(|key| key == name));
        let default = match &property["default"] {
            _ if is_required => "required".to_owned(),
            Value::Null if path == "timing" => profile_defaults(name),
            Value::Null if property["type"] == "array" => "`[]`".to_owned(),
            Value::Null if property["type"] == "boolean" => "`false`".to_owned(),
            Value::Null => "not set".to_owned(),
            default => format!("`{default}`"),
        };

        let parts: Vec<_> = [description(property)]
            .into_iter()
            .chain(alternatives(element))
            .collect();
        tables[index].keys.push(KeyEntry {
            name: name.clone(),
            default,
            description: parts.join(" "),
        });
    }
}

/// Returns the value of a timing in each profile.
fn profile_defaults(key: &str) -> String {
    let value = |profile: Profile| {
        let timing = Timing::of(profile);
        let duration = match key {
            "heartbeat" => timing.heartbeat,
            "election_min" => timing.election_min,
            "election_max" => timing.election_max,
            "renew" => timing.renew,
            "lease" => timing.lease,
            "slack" => timing.slack,
            "provider_call" => timing.provider_call,
            "drift_ppm" => return format!("{profile}: `{}`", timing.drift_ppm),
            _ => return format!("{profile}: its own"),
        };
        format!("{profile}: `\"{}\"`", HumanDuration(duration))
    };
    [Profile::Wan, Profile::Region, Profile::Lan]
        .map(value)
        .join(", ")
}

fn tables(schema: &Value) -> Vec<KeyTable> {
    let mut tables = Vec::new();
    let top = KeyTable {
        header: String::new(),
        description: description(schema),
        keys: Vec::new(),
    };
    collect(schema, top, "", schema, &mut tables);

    // The sort is stable, so each table stays before the tables inside it.
    tables[1..].sort_by_key(KeyTable::rank);
    tables
}

/// Returns the page `twinsite-FILE(5)` about `FILE.toml`.
pub(crate) fn manual_page(file: &str, schema: &Value) -> String {
    let mut roff = Roff::new();
    roff.control("TH", [&*format!("twinsite-{file}"), "5"])
        .control("nh", [])
        .control("ad", ["l"]);
    roff.control("SH", ["NAME"])
        .text([roman(format!("twinsite-{file} - keys of {file}.toml"))]);
    roff.control("SH", ["DESCRIPTION"]);

    for table in tables(schema) {
        if !table.header.is_empty() {
            roff.control("SS", [table.header.as_str()]);
        }
        roff.text([roman(table.description.replace('`', ""))]);

        for key in table.keys {
            let default = if key.default == "required" {
                key.default
            } else {
                format!("default: {}", key.default)
            };
            roff.control("TP", []).text([
                bold(key.name),
                roman(format!(" ({})", default.replace('`', ""))),
            ]);
            roff.text([roman(key.description.replace('`', ""))]);
        }
    }
    roff.render()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::configure::schema::configuration_files;

    const SMALL_CLUSTER: &str = include_str!("../../../../../../deploy/example/small-cluster.toml");

    fn markdown() -> String {
        let first_tables = FIRST_TABLES.map(|name| format!("[`{name}`](#{name})"));
        let mut page = format!(
            "# Configuration keys\n\n\
             This is a whole `cluster.toml` for a web service on three hosts. `twinsite init` \
             writes such a file for you.\n\n\
             ```toml\n{SMALL_CLUSTER}```\n\n\
             The file has five main tables: {}.\n\
             This page describes them first, then the other tables in alphabetical order, and then \
             each host's [`node.toml`](#nodetoml).\n\n\
             The page is generated from `twinsite schema`. The same keys are in \
             `man 5 twinsite-cluster` and `man 5 twinsite-node`.\n\
             Durations are strings such as `\"800ms\"` or `\"1h\"`.\n",
            first_tables.join(", ")
        );

        for (file, schema) in configuration_files() {
            for table in tables(schema.as_value()) {
                let title = if table.header.is_empty() {
                    format!("## {file}.toml")
                } else {
                    format!("### `{}`", table.header)
                };
                page += &format!("\n{title}\n\n{}\n", table.description);
                if !table.keys.is_empty() {
                    page += "\n| key | default | description |\n|---|---|---|\n";
                }

                for KeyEntry {
                    name,
                    default,
                    description,
                } in table.keys
                {
                    assert!(
                        !description.is_empty(),
                        "{file} {}: {name} has no description",
                        table.header
                    );
                    page += &format!(
                        "| `{name}` | {default} | {} |\n",
                        description.replace('|', "\\|")
                    );
                }
            }
        }
        page
    }

    #[test]
    fn the_small_cluster_is_valid_and_in_the_readme() {
        twinsite_model::spec::from_toml(SMALL_CLUSTER).unwrap();

        let readme = include_str!("../../../../../../README.md");
        assert!(readme.contains(SMALL_CLUSTER));
    }

    #[test]
    fn the_manual_lists_every_key_with_its_default() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../docs/reference/configuration.md"
        );

        let page = markdown();
        for expected in [
            "### `[[floating_ip]]`",
            "| `failovers_max` | `2` |",
            "| `retry_percent` | `20` |",
            "| `eject_for` | `\"5s\"` |",
            "| `lease` | wan: `\"3s\"`, region: `\"850ms\"`, lan: `\"300ms\"` |",
            "| `address` | required |",
            "`\"ip_hash\"`: ",
        ] {
            assert!(page.contains(expected), "{expected}");
        }

        if std::env::var_os("TWINSITE_UPDATE_DOCS").is_some() {
            std::fs::write(path, &page).unwrap();
        }

        let is_current = std::fs::read_to_string(path).unwrap() == page;
        assert!(
            is_current,
            "docs/reference/configuration.md is outdated; run this test with TWINSITE_UPDATE_DOCS=1"
        );
    }
}
