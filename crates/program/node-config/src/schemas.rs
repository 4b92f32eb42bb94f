//! JSON Schemas of the configuration files. They are stored as files, because the code that derives
//! them is four times larger.

use serde_json::Value;

/// Returns the schema of `cluster.toml`.
pub fn cluster() -> Value {
    parse(include_str!("../schemas/cluster.json"))
}

/// Returns the schema of `node.toml`.
pub fn node() -> Value {
    parse(include_str!("../schemas/node.json"))
}

fn parse(text: &str) -> Value {
    // a test compares the result with the derived schema
    serde_json::from_str(text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use crate::config::NodeConfig;
    use schemars::schema_for;
    use twinsite_model::ClusterSpec;

    #[test]
    fn the_stored_schemas_are_current() {
        let schemas = [
            ("cluster", super::cluster(), schema_for!(ClusterSpec)),
            ("node", super::node(), schema_for!(NodeConfig)),
        ];
        for (name, stored, derived) in schemas {
            let path = format!("{}/schemas/{name}.json", env!("CARGO_MANIFEST_DIR"));
            if std::env::var_os("TWINSITE_UPDATE_DOCS").is_some() {
                std::fs::write(&path, format!("{:#}\n", derived.as_value())).unwrap();
            } else {
                assert!(
                    stored == *derived.as_value(),
                    "{path} is outdated; run this test with TWINSITE_UPDATE_DOCS=1"
                );
            }
        }
    }
}
