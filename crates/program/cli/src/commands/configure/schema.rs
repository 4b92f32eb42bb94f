//! `twinsite schema`: file formats, for editors and other programs.

use crate::error::{CliError, Exit};
use crate::output;
use clap::{Args, ValueEnum};
use schemars::Schema;
use twinsite_drill::scenario;
use twinsite_node_config::schemas;

/// `schema`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite schema cluster > cluster.schema.json
  twinsite schema node > node.schema.json
  twinsite schema scenario > scenario.schema.json

Put `#:schema ./cluster.schema.json` in a file's first line to get validation and completion in TOML
editors.")]
pub struct SchemaArguments {
    /// File format whose schema to print
    #[arg(value_enum)]
    pub format: SchemaFormat,
}

/// A file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SchemaFormat {
    /// Cluster specification (cluster.toml)
    Cluster,
    /// Configuration of one node (node.toml)
    Node,
    /// Drill scenario
    Scenario,
}

/// `twinsite schema`.
pub(crate) fn run(arguments: &SchemaArguments) -> Result<Exit, CliError> {
    match arguments.format {
        SchemaFormat::Cluster => output::line(&format!("{:#}", of_cluster().as_value())),
        SchemaFormat::Node => output::line(&format!("{:#}", of_node().as_value())),
        SchemaFormat::Scenario => output::line(scenario::json_schema().trim_end()),
    }
    .map(|()| Exit::Done)
}

fn of_cluster() -> Schema {
    schemas::cluster().try_into().unwrap_or_default()
}

fn of_node() -> Schema {
    schemas::node().try_into().unwrap_or_default()
}

/// Returns the configuration files: their names without `.toml`, and their schemas.
pub(crate) fn configuration_files() -> [(&'static str, Schema); 2] {
    [("cluster", of_cluster()), ("node", of_node())]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    /// Checks that the schema has every key of a file. Returns the number of keys.
    fn check_keys(root: &Value, schema: &Value, file: &Value, at: &str) -> usize {
        if let Some(reference) = schema["$ref"].as_str() {
            return check_keys(root, root.pointer(&reference[1..]).unwrap(), file, at);
        }

        let choices = schema["anyOf"].as_array().into_iter().flatten();
        if let Some(one) = choices.clone().find(|one| one["type"] != "null") {
            return check_keys(root, one, file, at);
        }

        match file {
            Value::Object(table) => table
                .iter()
                .map(|(key, value)| {
                    let at = format!("{at}.{key}");
                    let schema = schema["properties"]
                        .get(key)
                        .or(schema.get("additionalProperties"));
                    let schema = schema.unwrap_or_else(|| panic!("{at} is not in the schema"));
                    1 + check_keys(root, schema, value, &at)
                })
                .sum(),
            Value::Array(list) => list
                .iter()
                .map(|one| check_keys(root, &schema["items"], one, at))
                .sum(),
            _ => 0,
        }
    }

    #[test]
    fn the_examples_match_their_schemas() {
        let examples = [
            (
                of_cluster(),
                include_str!("../../../../../../deploy/example/cluster.toml"),
            ),
            (
                of_node(),
                include_str!("../../../../../../deploy/example/node.toml"),
            ),
        ];

        for (schema, text) in examples {
            let schema = serde_json::to_value(schema).unwrap();
            assert_eq!(
                schema["additionalProperties"], false,
                "a misspelt key must not pass"
            );
            let file: toml::Table = toml::from_str(text).unwrap();
            let file = serde_json::to_value(file).unwrap();
            assert!(check_keys(&schema, &schema, &file, "") > 10);
        }
    }
}
