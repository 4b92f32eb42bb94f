//! The parts of the strict checks, and the commands that each runs.

use crate::drills::{self, Drill};
use crate::error::TaskError;
use crate::folders::target;
use crate::run::cargo;
use crate::simulate::{timed_sweep, unused_seed};
use crate::test::nextest;
use clap::ValueEnum;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// A part of the strict checks. With the short counts, each is sized for 20 minutes on two cores.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// The tests of the crates, with frozen holders of an address and flipped bytes on disk
    Crates,
    /// Moves of the address, and the connections that they keep
    Address,
    /// Members, kills, busy hosts and a cluster's 900th day
    Cluster,
    /// Clusters made by `init`: HTTPS, the tutorial, TURN and PostgreSQL
    Founding,
    /// Meetings and calls of real clients and browsers
    Meetings,
    /// Commands, alarms, the console, API clients and Caddyfiles
    Operation,
    /// Rooms, logins, Redis and overload
    Traffic,
    /// The commands for drills, labs and reports
    Rehearsal,
    /// The package, the image, the playbooks and a cluster's years, on hosts with systemd
    Packages,
    /// `deploy` with its choice of the profile, and former owners that are paused or frozen
    Deploy,
    /// Hosts at public addresses of several hosters, with encrypted traffic and failover by DNS
    Hosters,
    /// Faults of single parts of a client's path, which `status` must find
    Proofs,
    /// The drills of the most common failures, in a lab and on loopback addresses
    CoreDrills,
    /// The core drills with the default timing profile, `wan`
    WanDrills,
    /// The core drills with the timing profile `region`
    RegionDrills,
    /// The drills with a provider
    ProviderDrills,
    /// The further drills that need a lab
    LabDrills,
    /// All other drills
    OtherDrills,
    /// New inputs for every decoder
    Fuzz,
    /// Every state of the models
    Models,
    /// The tests of the controller and the simulation, and new seeds
    Simulation,
}

/// How often the checks are repeated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Counts {
    Short,
    Long,
}

impl Counts {
    fn pick<T>(self, short: T, long: T) -> T {
        if self == Self::Long { long } else { short }
    }
}

/// The command for one item of a part.
pub struct Job {
    pub item: String,
    pub command: Command,
    pub kind: JobKind,
    /// Its duration on two cores, from which its deadline follows.
    pub expected: Duration,
}

#[derive(PartialEq, Eq)]
pub enum JobKind {
    /// A drill, whose standard output is a JSON report to be kept.
    Drill,
    /// The tests that this filterset of nextest selects.
    Tests {
        filter: String,
    },
    Other,
}

/// End-to-end tests that run together.
struct TestGroup {
    part: Part,
    /// The modules of the tests. A module that another group names is left to that group.
    modules: &'static [&'static str],
    /// The duration in minutes, with the short and with the long counts.
    minutes: (u64, u64),
    /// Each variable that sets a count, with its short and its long value.
    counts: &'static [(&'static str, u32, u32)],
}

const fn once(part: Part, modules: &'static [&'static str], minutes: u64) -> TestGroup {
    TestGroup {
        part,
        modules,
        minutes: (minutes, minutes),
        counts: &[],
    }
}

const ROUNDS: &str = "TWINSITE_ROUNDS";

const TEST_GROUPS: [TestGroup; 26] = [
    once(Part::Address, &["address"], 3),
    once(Part::Address, &["address::kept"], 11),
    once(Part::Address, &["address::kept::cost"], 2),
    TestGroup {
        part: Part::Cluster,
        modules: &["cluster"],
        minutes: (7, 30),
        counts: &[("TWINSITE_KILLS", 50, 200), (ROUNDS, 1, 20)],
    },
    TestGroup {
        part: Part::Cluster,
        modules: &["cluster::busy_host"],
        minutes: (2, 22),
        counts: &[("TWINSITE_STRESS_SECONDS", 60, 600)],
    },
    once(Part::Founding, &["founding"], 3),
    TestGroup {
        part: Part::Founding,
        modules: &["founding::acme"],
        minutes: (4, 20),
        counts: &[(ROUNDS, 7, 21)],
    },
    once(Part::Founding, &["founding::situations"], 11),
    once(Part::Founding, &["founding::services"], 2),
    once(Part::Proofs, &["founding::proofs"], 7),
    once(Part::Meetings, &["founding::calls"], 8),
    once(Part::Meetings, &["founding::calls::entrances"], 5),
    TestGroup {
        part: Part::Meetings,
        modules: &["meetings"],
        minutes: (3, 45),
        counts: &[(ROUNDS, 1, 20)],
    },
    once(Part::Operation, &["operation"], 3),
    once(Part::Operation, &["programs", "caddyfile"], 4),
    TestGroup {
        part: Part::Traffic,
        modules: &["traffic"],
        minutes: (4, 15),
        counts: &[(ROUNDS, 2, 20), ("TWINSITE_OVERLOAD_SECONDS", 20, 60)],
    },
    TestGroup {
        part: Part::Traffic,
        modules: &["redis"],
        minutes: (5, 45),
        counts: &[(ROUNDS, 2, 50), ("TWINSITE_HISTORY_SECONDS", 30, 600)],
    },
    once(Part::Rehearsal, &["rehearsal"], 3),
    once(
        Part::Rehearsal,
        &["rehearsal::drills", "rehearsal::live_drills"],
        2,
    ),
    once(Part::Packages, &["operation::package"], 3),
    once(Part::Packages, &["operation::playbooks"], 2),
    once(Part::Packages, &["operation::lifecycle"], 13),
    once(Part::Deploy, &["operation::lifecycle::deploy"], 7),
    once(Part::Deploy, &["operation::lifecycle::profile"], 8),
    TestGroup {
        part: Part::Deploy,
        modules: &["founding::former_owner"],
        minutes: (4, 9),
        counts: &[(ROUNDS, 3, 20)],
    },
    once(
        Part::Hosters,
        &[
            "operation::lifecycle::names",
            "operation::lifecycle::transit",
        ],
        18,
    ),
];

/// These tests run in simulated time.
const SIMULATED: &str = "package(/^twinsite-(controller|sim)$/)";

/// These tests only run shipped scenarios, as the parts with drills do.
const REPEATED_BY_DRILLS: &str = "rehearsal::scenarios";

/// The core drills, which cover the failures that most users have seen.
const CORE: [&str; 14] = [
    "leader-lost",
    "majority-lost",
    "one-way-cut",
    "owner-frozen",
    "owner-killed",
    "redis-flushed",
    "redis-lost",
    "rolling-restart",
    "site-isolated",
    "site-loss",
    "site-loss-with-leader",
    "switchover",
    "upstream-down",
    "witness-lost",
];

/// Scenarios that judge the liveness rule: a healthy standby takes over in time, and light loss
/// moves nothing.
const AVAILABILITY: [&str; 10] = [
    "address-taken-out",
    "carrier-lost",
    "gateway-drops-owner",
    "interface-wrong",
    "light-loss-everywhere",
    "owners-killed",
    "port-dropped",
    "proxies-and-instances-down",
    "standby-certificate-ended",
    "upstreams-unreachable",
];

/// Scenarios with a provider whose tasks sometimes fail, stick or end late.
const UNRELIABLE_PROVIDER: [&str; 2] = ["provider-site-loss", "provider-switchover"];

impl Part {
    /// The name on the command line and in the reports.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }

    /// Returns its items. The drills among them run `program`.
    pub fn jobs(self, counts: Counts, program: &Path) -> Result<Vec<Job>, TaskError> {
        Ok(match self {
            Self::Crates => crate_tests(counts),
            Self::CoreDrills
            | Self::WanDrills
            | Self::RegionDrills
            | Self::ProviderDrills
            | Self::LabDrills
            | Self::OtherDrills => drill_jobs(self, drills::all()?, counts, program),
            Self::Fuzz => fuzzing(counts),
            Self::Models => {
                let mut command =
                    cargo(&["test", "--manifest-path", "crates/tools/models/Cargo.toml"]);
                command.env("CARGO_TARGET_DIR", target().join("models"));
                vec![other("every state of the models", command, 3)]
            }
            Self::Simulation => simulation(counts),
            _ => TEST_GROUPS
                .iter()
                .filter(|group| group.part == self)
                .map(|group| group.job(counts))
                .collect(),
        })
    }
}

impl TestGroup {
    fn job(&self, counts: Counts) -> Job {
        let minutes = counts.pick(self.minutes.0, self.minutes.1);
        let mut job = strict_tests(&self.modules.join(", "), &self.filter(), minutes);
        for (variable, short, long) in self.counts {
            job.command
                .env(variable, counts.pick(short, long).to_string());
        }
        job
    }

    fn filter(&self) -> String {
        let select = |module: &str| format!("test(/^{module}::/)");
        let is_below = |other: &&str| {
            self.modules
                .iter()
                .any(|own| other.starts_with(&format!("{own}::")))
        };
        let all = TEST_GROUPS
            .iter()
            .flat_map(|group| group.modules)
            .copied()
            .chain([REPEATED_BY_DRILLS]);
        let own: Vec<_> = self.modules.iter().copied().map(select).collect();
        let mut terms = vec![format!("binary(e2e) & ({})", own.join(" | "))];
        terms.extend(all.filter(is_below).map(select));
        terms.join(" - ")
    }
}

/// Builds a job that runs tests one at a time, with strict times and new random inputs.
fn strict_tests(item: &str, filter: &str, minutes: u64) -> Job {
    let mut command = nextest("run");
    command.args(["--workspace", "--profile=accept", "--filterset", filter]);
    command
        .env("TWINSITE_STRICT", "1")
        .env("PROPTEST_RNG_SEED", unused_seed().to_string());
    Job {
        item: item.to_owned(),
        command,
        kind: JobKind::Tests {
            filter: filter.to_owned(),
        },
        expected: Duration::from_mins(minutes),
    }
}

fn other(item: &str, command: Command, minutes: u64) -> Job {
    Job {
        item: item.to_owned(),
        command,
        kind: JobKind::Other,
        expected: Duration::from_mins(minutes),
    }
}

fn crate_tests(counts: Counts) -> Vec<Job> {
    let mut netlink = strict_tests(
        "addresses in the kernel",
        "binary(netlink)",
        counts.pick(3, 25),
    );
    netlink
        .command
        .env("TWINSITE_FREEZES", counts.pick("5", "100"));

    let filter = format!("all() - binary(e2e) - binary(netlink) - {SIMULATED} - test(fuzz_)");
    let mut others = strict_tests("the other crates", &filter, counts.pick(10, 40));
    others
        .command
        .env("TWINSITE_FLIPS", counts.pick("2000", "all"));
    vec![netlink, others]
}

fn simulation(counts: Counts) -> Vec<Job> {
    let mut tests = strict_tests("controller and simulation", SIMULATED, counts.pick(13, 55));
    tests
        .command
        .envs(counts.pick(None, Some(("TWINSITE_ALL_CUTS", "1"))));
    // No test here measures real time, so they can share the machine.
    tests.command.arg("--test-threads=6");
    let minutes = counts.pick(5, 60);
    let command = timed_sweep(Duration::from_mins(minutes), unused_seed());
    vec![
        tests,
        other(&format!("new seeds for {minutes} min"), command, minutes),
    ]
}

fn fuzzing(counts: Counts) -> Vec<Job> {
    let cases = counts.pick("30000", "3000000");
    let item = format!("{cases} new inputs for every decoder");
    let mut decoders = strict_tests(&item, "test(fuzz_)", counts.pick(2, 180));
    decoders.command.env("PROPTEST_CASES", cases);

    let minutes = counts.pick(1, 10);
    let command = cargo(&["xtask", "fuzz", "--for", &format!("{minutes}m")]);

    // There are four readers, and they need a build of their own.
    let readers = other(
        &format!("four readers with `cargo fuzz`, {minutes} min each"),
        command,
        4 * minutes + 5,
    );
    vec![decoders, readers]
}

/// Runs each drill of a part as an operator would. A core drill also runs in the demo, without
/// Redis if it can.
fn drill_jobs(part: Part, drills: Vec<Drill>, counts: Counts, program: &Path) -> Vec<Job> {
    let (selected, profile) = match part {
        Part::WanDrills => (Part::CoreDrills, "wan"),
        Part::RegionDrills => (Part::CoreDrills, "region"),
        _ => (part, "lan"),
    };

    let mut jobs = Vec::new();
    for drill in drills
        .into_iter()
        .filter(|drill| part_of(drill) == selected)
    {
        let job = |item, command, runs| Job {
            item,
            command,
            kind: JobKind::Drill,
            expected: drill.run_time() * runs,
        };
        let runs = runs_of(&drill, counts);
        jobs.push(job(
            drill.name.clone(),
            drill.as_operator(program, profile, runs),
            runs,
        ));

        if part == Part::CoreDrills {
            let runs = counts.pick(1, runs);
            jobs.push(job(
                format!("{}, in the demo", drill.name),
                drill.in_demo(program, profile, runs),
                runs,
            ));
        }
    }
    jobs
}

fn part_of(drill: &Drill) -> Part {
    if CORE.contains(&drill.name.as_str()) {
        Part::CoreDrills
    } else if drill.name.starts_with("provider-") {
        Part::ProviderDrills
    } else if drill.needs_lab {
        Part::LabDrills
    } else {
        Part::OtherDrills
    }
}

/// Number of consecutive runs of a drill.
fn runs_of(drill: &Drill, counts: Counts) -> u32 {
    let name = drill.name.as_str();
    if CORE.contains(&name) {
        counts.pick(3, 20)
    } else if AVAILABILITY.contains(&name) {
        counts.pick(1, 20)
    } else if UNRELIABLE_PROVIDER.contains(&name) {
        counts.pick(5, 100)
    } else if name.starts_with("provider-hetzner") {
        // Hetzner allows 50 moves an hour, and a run moves the address twice.
        counts.pick(1, 10)
    } else if drill.is_unnoticed {
        // Its limits are a fraction of a second, and apply to the median.
        counts.pick(3, 5)
    } else {
        counts.pick(1, 5)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folders::root;
    use crate::run::read;

    fn expected(part: Part) -> Duration {
        let program = Path::new("twinsite");
        let mut jobs = drill_jobs(part, drills::all().unwrap(), Counts::Short, program);
        if jobs.is_empty() {
            jobs = part.jobs(Counts::Short, program).unwrap();
        }
        jobs.iter().map(|job| job.expected).sum()
    }

    #[test]
    fn a_part_takes_20_minutes_at_most_and_all_250() {
        for part in Part::value_variants() {
            assert!(
                expected(*part) <= Duration::from_mins(20),
                "{}: {:?}",
                part.name(),
                expected(*part)
            );
        }
        let total: Duration = Part::value_variants().iter().copied().map(expected).sum();
        assert!(total <= Duration::from_mins(250), "{total:?}");
    }

    #[test]
    fn every_module_of_the_end_to_end_tests_has_a_group() {
        let main = read(&root().join("tests/tests/main.rs")).unwrap();
        let modules = main
            .lines()
            .filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
        let mut modules: Vec<_> = modules.collect();
        assert!(!modules.is_empty());

        modules.retain(|module| {
            !TEST_GROUPS
                .iter()
                .any(|group| group.modules.contains(module))
        });
        assert_eq!(modules, [""; 0]);
    }

    #[test]
    fn a_group_leaves_a_submodule_to_the_group_that_names_it() {
        assert_eq!(
            once(Part::Address, &["address::kept"], 1).filter(),
            "binary(e2e) & (test(/^address::kept::/)) - test(/^address::kept::cost::/)"
        );
    }

    #[test]
    fn every_listed_name_is_a_drill() {
        let all = drills::all().unwrap();
        for name in CORE.iter().chain(&AVAILABILITY).chain(&UNRELIABLE_PROVIDER) {
            assert!(all.iter().any(|drill| drill.name == *name), "{name}");
        }
    }

    #[test]
    fn the_nightly_workflow_runs_every_part() {
        let names: Vec<_> = Part::value_variants()
            .iter()
            .map(|part| part.name())
            .collect();
        let workflow = read(&root().join(".github/workflows/nightly.yml")).unwrap();
        assert!(
            workflow.contains(&format!("part: [{}]", names.join(", "))),
            "{names:?}"
        );
    }
}
