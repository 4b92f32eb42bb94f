//! Real job queues and Django at the Redis endpoint, while the primary changes. The programs are
//! `workers.py` and `workers.mjs` in `tests/redis-clients`.
#![allow(clippy::print_stdout, reason = "the test prints what it measured")]

use super::fixture::{Endpoint, RedisLab};
use super::program::{Program, ask};
use serde::Deserialize;
use std::path::Path;
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_tests::installed_scripts;

const PYTHON_WORKERS: [&str; 3] = ["celery", "rq", "channels"];
/// A job queue, and the libraries that wait in `BLPOP` without an error listener.
const NODE_WORKERS: [&str; 4] = ["bullmq", "redis-3", "redis-6", "ioredis-6"];

/// What a program's idle worker and its busy worker did since the last report.
#[derive(Debug, Deserialize)]
struct Report {
    /// Whether both workers have done a job that was added for this report.
    is_working: bool,
    accepted: usize,
    lost: usize,
    doubled: usize,
    errors: Vec<String>,
}

impl Report {
    /// Whether a crash has interrupted a busy worker of RQ. That worker exits, as with a plain
    /// Redis, because RQ reconnects only while it waits for a job.
    fn was_interrupted_in_a_job(&self) -> bool {
        let errors = self.errors.concat();
        let has_lost_a_reply = errors.contains("in _execute_transaction")
            || errors.contains("ConnectionError: Connection closed by server");
        errors.contains("rq/worker") && has_lost_a_reply && !errors.contains("in dequeue_any")
    }

    fn is_flawless(&self) -> bool {
        let was_busy = self.accepted > 2;
        let ran_each_once = self.lost == 0 && self.doubled == 0;
        self.is_working && was_busy && ran_each_once && self.errors.is_empty()
    }
}

fn start_programs(folder: &Path, data: &Path, endpoint: &Endpoint) -> Vec<Program> {
    let start = |interpreter, script, name| {
        let mut command = endpoint.command(interpreter);
        command
            .args([script, name])
            .current_dir(folder)
            .env("PYTHONPATH", folder.join("python"))
            .env("REDIS_ADDRESS", endpoint.address.to_string())
            .env("WORKER_DATA", data.join(name));
        Program::start(name, &mut command)
    };

    let python = PYTHON_WORKERS.map(|name| start("python3", "workers.py", name));
    let node = NODE_WORKERS.map(|name| start("node", "workers.mjs", name));
    python.into_iter().chain(node).collect()
}

/// Starts the producers, and lets the workers become busy.
fn start_jobs(programs: &mut [Program]) {
    ask(programs, "start");
    std::thread::sleep(Duration::from_secs(1));
}

fn assert_reports(programs: &mut [Program], event: &str, is_right: fn(&Report) -> bool) {
    let mut failed = Vec::new();
    for (report, program) in ask(programs, "report").into_iter().zip(&*programs) {
        let report: Report = serde_json::from_value(report).unwrap();
        println!("{event}, {}: {report:?}", program.name);
        if !is_right(&report) {
            failed.push(&program.name);
        }
    }
    assert!(failed.is_empty(), "{event}: see the reports of {failed:?}");
}

mod sample {
    use super::*;

    #[test]
    fn workers_outlive_a_switchover_a_reload_and_a_killed_primary() {
        let Some(folder) = installed_scripts("redis-clients") else {
            return;
        };
        let Some(mut lab) = RedisLab::start() else {
            return;
        };
        let first = lab.settle();
        let second = lab.other(&first);
        let data = tempfile::tempdir().unwrap();
        let mut programs = start_programs(&folder, data.path(), &lab.endpoints[&first]);
        // Workers print banners and advice when they start.
        assert_reports(&mut programs, "start", |report| report.is_working);

        lab.wait_until_ready_for_moves();
        start_jobs(&mut programs);
        lab.test.ask(&["switchover"]).assert_success();
        lab.wait_for_primary(&second);
        lab.settle();
        assert_reports(&mut programs, "switchover", Report::is_flawless);

        start_jobs(&mut programs);
        lab.reload(&second);
        lab.wait_for_primary(&first);
        let primary = lab.settle();
        assert_reports(&mut programs, "reload", Report::is_flawless);

        // A crash may close the WebSockets, which the program never reconnects.
        programs.retain(|program| program.name != "channels");
        start_jobs(&mut programs);
        lab.kill(&ProcessName::ManagedRedis(primary.clone()));
        lab.wait_for_primary(&lab.other(&primary));
        assert_reports(&mut programs, "killed primary", |report| {
            report.is_working || report.was_interrupted_in_a_job()
        });

        drop(programs);
        let mut clear_cache = lab.endpoints[&first].command("python3");
        clear_cache
            .arg(folder.join("clear_cache.py"))
            .arg(lab.endpoints[&first].address.to_string())
            .env("PYTHONPATH", folder.join("python"));
        twinsite_tests::run_command(clear_cache).assert_success();
    }
}
