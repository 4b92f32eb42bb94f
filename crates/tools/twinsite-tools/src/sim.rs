//! `twinsite sim`: simulates whole clusters under seeded faults.

use crate::sweep::{Sweep, SweepReport};
use serde_json::json;
use std::io::IsTerminal;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use twinsite_cli::commands::arguments::SimArguments;
use twinsite_cli::error::{CliError, Exit};
use twinsite_cli::output;
use twinsite_sim::cluster::{Run, SeedReport, shrink};

/// Interval between the lines about a sweep's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// `twinsite sim`.
pub fn run(arguments: &SimArguments) -> Result<Exit, CliError> {
    // A failed assertion is reported with its seed; the usual message would only repeat it.
    std::panic::set_hook(Box::new(|_| {}));
    match arguments.seed {
        Some(seed) => one(seed, arguments),
        None => many(arguments),
    }
}

fn one(seed: u64, arguments: &SimArguments) -> Result<Exit, CliError> {
    let only = arguments
        .only
        .as_ref()
        .map(|only| only.iter().copied().collect());
    let mut run = Run {
        only,
        timeline: arguments.trace,
        ..Run::of(seed)
    };

    if arguments.shrink {
        let shorten = move |on_progress: &dyn Fn()| {
            shrink(&run, |left| {
                on_progress();
                if std::io::stderr().is_terminal() {
                    anstream::eprint!("\r{left} left ");
                }
            })
        };
        let Some(short) = watch(seed, arguments, shorten)? else {
            output::line(&format!("seed {seed}: no rule is broken"))?;
            return Ok(Exit::Done);
        };

        run = short;
        output::line(&format!(
            "seed {seed}: the shortened run breaks the same rule; repeat it with: {}",
            command(&run)
        ))?;
    }

    let report = watch(seed, arguments, move |_| run.execute())?;
    for line in &report.timeline {
        output::line(line)?;
    }

    let broken = report.violation.as_ref().map(ToString::to_string);
    if arguments.json {
        let hash = format!("{:016x}", report.hash);
        output::json(
            &json!({ "seed": seed, "trace": hash, "events": report.events, "violation": broken }),
        )?;
    } else {
        output::line(&format!(
            "seed {seed}: {} events, trace {:016x}",
            report.events, report.hash
        ))?;
        let verdict = broken.as_ref().map_or_else(
            || "no rule is broken".to_owned(),
            |broken| format!("VIOLATION of {broken}"),
        );
        output::line(&format!("seed {seed}: {verdict}"))?;
    }

    Ok(if broken.is_none() {
        Exit::Done
    } else {
        Exit::Refused
    })
}

/// Does the work for one seed on another thread. Fails if that neither ends nor calls its argument
/// within the timeout.
fn watch<T: Send + 'static>(
    seed: u64,
    arguments: &SimArguments,
    work: impl FnOnce(&dyn Fn()) -> T + Send + 'static,
) -> Result<T, CliError> {
    let (sender, results) = channel();
    std::thread::spawn(move || sender.send(Some(work(&|| drop(sender.send(None))))).ok());
    loop {
        let result = results.recv_timeout(arguments.seed_timeout.0);
        if let Some(result) = result.map_err(|_| CliError::Refused(unfinished(seed, arguments)))? {
            return Ok(result);
        }
    }
}

fn unfinished(seed: u64, arguments: &SimArguments) -> String {
    format!(
        "seed {seed}: DID NOT END within {}; on a busy machine, raise --seed-timeout",
        arguments.seed_timeout
    )
}

fn command(run: &Run) -> String {
    let only = run
        .only
        .iter()
        .flatten()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",");
    let only = if run.only.is_some() {
        format!(" --only {only}")
    } else {
        String::new()
    };
    format!("twinsite sim --seed {}{only} --trace", run.seed)
}

fn many(arguments: &SimArguments) -> Result<Exit, CliError> {
    let began = Instant::now();
    let cores = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let sweep = Sweep {
        seeds: arguments.first..arguments.first.saturating_add(arguments.seeds),
        threads: arguments.threads.unwrap_or_else(cores),
        budget: arguments.budget.map_or(Duration::MAX, |budget| budget.0),
        seed_timeout: arguments.seed_timeout.0,
    };

    let mut ended = 0_u64;
    let mut printed = began;
    let on_result = |seed, report: Option<&SeedReport>| {
        match report.map(|report| &report.violation) {
            None => anstream::eprintln!("{}", unfinished(seed, arguments)),
            Some(Some(violation)) => anstream::eprintln!("seed {seed}: VIOLATION of {violation}"),
            Some(None) => {}
        }
        ended += 1;
        if printed.elapsed() >= PROGRESS_INTERVAL {
            printed = Instant::now();
            let rate = ended as f64 / began.elapsed().as_secs_f64();
            anstream::eprintln!("{ended} seeds so far, {rate:.1} seeds/s; the last was {seed}");
        }
    };

    let found = sweep.run(|seed| Run::of(seed).execute(), on_result);
    if arguments.json {
        output::json(&as_json(
            &found,
            arguments.first,
            began.elapsed().as_secs_f64(),
        ))?;
    } else {
        print(&found, arguments, began.elapsed().as_secs_f64())?;
    }

    let has_passed =
        found.violations.is_empty() && found.unfinished.is_empty() && found.missing().is_empty();
    Ok(if has_passed {
        Exit::Done
    } else {
        Exit::Refused
    })
}

fn as_json(found: &SweepReport, first: u64, seconds: f64) -> serde_json::Value {
    let violations: Vec<_> = found
        .violations
        .iter()
        .map(|(seed, violation)| json!({ "seed": seed, "violation": violation.to_string() }))
        .collect();

    json!({
        "seeds": found.seeds,
        "first": first,
        "unfinished": found.unfinished,
        "seconds": seconds,
        "trace": format!("{:016x}", found.hash),
        "counts": found.counts,
        "never": found.missing(),
        "violations": violations,
    })
}

fn print(found: &SweepReport, arguments: &SimArguments, seconds: f64) -> Result<(), CliError> {
    output::line(&format!(
        "{} seeds in {seconds:.1} s, all traces {:016x}",
        found.seeds, found.hash
    ))?;
    for (what, count) in &found.counts {
        output::line(&format!("{count:>12} {what}"))?;
    }

    for (seed, violation) in &found.violations {
        output::line(&format!("seed {seed}: VIOLATION of {violation}"))?;
        output::line(&format!("  repeat it with: {}", command(&Run::of(*seed))))?;
        output::line(&format!(
            "  shorten it with: twinsite sim --seed {seed} --shrink"
        ))?;
    }

    for what in found.missing() {
        output::line(&format!("NEVER came up in {} seeds: {what}", found.seeds))?;
    }
    for seed in &found.unfinished {
        output::line(&unfinished(*seed, arguments))?;
    }

    if let Some(further) = found.seeds.checked_sub(1) {
        let first = arguments.first;
        let broken = found.violations.len();
        output::line(&format!(
            "ran seeds {first} to {}; {broken} broke a rule",
            first + further
        ))?;
    }

    Ok(())
}
