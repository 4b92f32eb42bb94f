//! Loads a built-in scenario by name, or a scenario file.

use crate::error::{CliError, Exit};
use crate::output;
use std::path::Path;
use twinsite_diagnostics::first_lines;
use twinsite_drill::scenario::{
    self, NetworkRequirement, Scenario, ScenarioError, StoreRequirement,
};

/// A scenario with its source text.
pub(crate) struct LoadedScenario {
    /// The parsed scenario.
    pub scenario: Scenario,
    /// The source text, which is saved with the report.
    pub text: String,
}

/// Loads a scenario by name or from a file.
pub(crate) fn load(name: &str) -> Result<LoadedScenario, CliError> {
    let invalid = |errors: Vec<ScenarioError>| CliError::Usage(first_lines(errors));
    if Path::new(name)
        .extension()
        .is_some_and(|extension| extension == "toml")
    {
        let text = Scenario::read(Path::new(name)).map_err(invalid)?;
        let scenario = Scenario::parse(name, &text).map_err(invalid)?;
        return Ok(LoadedScenario { scenario, text });
    }

    match scenario::builtin(name) {
        Ok(builtin) => {
            let scenario = builtin.scenario().map_err(invalid)?;
            Ok(LoadedScenario {
                scenario,
                text: builtin.text.to_owned(),
            })
        }
        Err(known) => {
            let known = known.join(", ");
            Err(CliError::Usage(format!(
                "there is no scenario `{name}`; choose one of {known}, or name a .toml file"
            )))
        }
    }
}

/// Lists the built-in scenarios under this heading.
pub(crate) fn list(heading: &str, json: bool) -> Result<Exit, CliError> {
    let all: Vec<_> = scenario::builtins()
        .iter()
        .filter_map(|builtin| Some((builtin.name, builtin.scenario().ok()?)))
        .collect();

    if json {
        let entry = |(name, scenario): &(&str, Scenario)| {
            serde_json::json!({
                "name": name,
                "description": scenario.description,
                "needs_lab": needs_lab(scenario),
                "needs_redis": scenario.guards.store == StoreRequirement::OwnRedis,
            })
        };
        output::json(&all.iter().map(entry).collect())?;
    } else {
        let mut table = output::table(&[heading, "WHAT HAPPENS"]);
        for (name, scenario) in &all {
            let needs = if needs_lab(scenario) {
                " (needs a lab)"
            } else {
                ""
            };
            table.add_row([*name, &format!("{}{needs}", scenario.description)]);
        }
        output::line(&table.to_string())?;
    }
    Ok(Exit::Done)
}

pub(crate) fn needs_lab(scenario: &Scenario) -> bool {
    scenario.guards.network == NetworkRequirement::Lab
}
