//! `twinsite drill random`: faults generated from a seed.

use super::arguments::RandomArguments;
use super::run::{DrillRunPlan, choose_network_mode, run_plan};
use crate::error::{CliError, Exit};
use crate::scenarios::LoadedScenario;
use crate::{local_cluster, output};
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::process::Launcher;
use twinsite_lab::random::{self, RandomDrillOptions};

/// Upper bound of a generated seed, so that it is short enough to retype.
const SEED_MAX: u64 = 1_000_000_000;

/// `twinsite drill random`.
pub(super) fn run(arguments: &RandomArguments) -> Result<Exit, CliError> {
    let launcher = Launcher::new(std::env::current_exe().map_err(CliError::Output)?);
    let cluster = &arguments.cluster;
    let store = local_cluster::store(cluster.redis.as_deref(), cluster.embedded, None, &launcher)?;
    let seed = match arguments.seed {
        Some(seed) => seed,
        None => new_seed()?,
    };
    let options = RandomDrillOptions {
        seed,
        minutes: arguments.minutes,
        shape: ClusterShape::default(),
        ground: choose_network_mode(cluster, None)?,
        own_redis: store == StoreChoice::OwnRedis,
    };

    let drawn = random::scenario(&options).map_err(|errors| {
        CliError::Usage(
            errors
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; "),
        )
    })?;
    if arguments.print {
        return output::line(drawn.text.trim_end()).map(|()| Exit::Done);
    }

    anstream::eprintln!(
        "seed {seed}: {} faults in about {} min",
        drawn.faults,
        options.minutes
    );

    let text = drawn.text;
    let chosen = LoadedScenario {
        scenario: drawn.scenario,
        text,
    };
    let plan = DrillRunPlan {
        chosen,
        runs: 1,
        ground: options.ground,
        store,
        launcher,
    };
    run_plan(plan, cluster, &arguments.outcome)
}

fn new_seed() -> Result<u64, CliError> {
    let failed = |error: getrandom::Error| CliError::System {
        what: "generate a seed",
        source: error.into(),
    };
    getrandom::u64().map(|seed| seed % SEED_MAX).map_err(failed)
}
