//! Runs the programs of `tests/redis-clients`.

use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// A program that answers each line with one line of JSON.
pub(super) struct Program {
    pub name: String,
    child: Child,
    lines: Receiver<String>,
}

impl Program {
    pub(super) fn start(name: &str, command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });

        Self {
            name: name.to_owned(),
            child,
            lines,
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Sends a command to all programs concurrently, and returns their results. Fails if one has ended.
pub(super) fn ask(programs: &mut [Program], command: &str) -> Vec<Value> {
    for program in &mut *programs {
        drop(writeln!(program.child.stdin.as_mut().unwrap(), "{command}"));
    }
    let result = |program: &Program| {
        let line = program.lines.recv_timeout(ANSWER_TIMEOUT);
        serde_json::from_str(
            &line.unwrap_or_else(|error| panic!("{}, {command}: {error}", program.name)),
        )
        .unwrap()
    };
    programs.iter().map(result).collect()
}
