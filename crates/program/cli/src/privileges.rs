//! Reads from a command of `[program]`, and from its script, which privileges it needs.
//!
//! Trying `on_change` would start or stop a server. So this only looks at words, and misses a
//! command that a script computes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use twinsite_node_config::config::CommandLine;

/// The verbs of `systemctl` that start, stop or reload a unit.
pub(crate) const UNIT_VERBS: [&str; 6] = [
    "start",
    "stop",
    "restart",
    "reload",
    "try-restart",
    "reload-or-restart",
];
/// The folders in which a unit finds its programs.
const PATH: [&str; 4] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];
/// A larger file is no script.
const SCRIPT_BYTES_MAX: u64 = 256 * 1024;

/// The privileges that a command needs, and the node's unit lacks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Privileges {
    /// The units that the command starts, stops or reloads.
    pub(crate) units: BTreeSet<String>,
    /// Whether it also controls a unit whose name is in a variable.
    pub(crate) has_unknown_unit: bool,
    pub(crate) uses_sudo: bool,
}

impl Privileges {
    pub(crate) fn of(CommandLine { program, arguments }: &CommandLine) -> Self {
        let mut found = Self::default();
        found.scan(&format!("{program} {}", arguments.join(" ")));

        // An absolute `program` replaces the folder.
        let programs = PATH.iter().map(|folder| Path::new(folder).join(program));
        let program = programs.filter(|path| path.exists()).take(1);
        let files = arguments.iter().filter(|word| word.starts_with('/'));
        for path in program.chain(files.map(Into::into)) {
            // This wrapper calls `systemctl` with its arguments, which are known already.
            if !path.ends_with("sbin/service") {
                found.scan(&read_script(&path).unwrap_or_default());
            }
        }
        found
    }

    fn scan(&mut self, script: &str) {
        let lines = script.lines().filter_map(|line| line.split('#').next());
        for command in lines.flat_map(|line| line.split([';', '&', '|', '(', ')', '`'])) {
            let words: Vec<_> = command
                .split_whitespace()
                .map(|word| word.trim_matches(['"', '\'']))
                .filter(|word| !word.starts_with('-'))
                .take_while(|word| {
                    !word.contains(['<', '>']) && !matches!(*word, "echo" | "logger")
                })
                .collect();
            for (at, word) in words.iter().enumerate() {
                let program = word.rsplit('/').next().unwrap_or(word);
                self.scan_call(program, &words[at + 1..]);
            }
        }
    }

    fn scan_call(&mut self, program: &str, arguments: &[&str]) {
        let controls = |verb: &str| UNIT_VERBS.contains(&verb) || verb.starts_with('$');
        match (program, arguments) {
            ("sudo", _) => self.uses_sudo = true,
            ("service", [unit, verb]) if controls(verb) => self.add_unit(unit),
            ("systemctl", [verb, units @ ..]) if controls(verb) => {
                for unit in units {
                    self.add_unit(unit);
                }
            }
            _ => {}
        }
    }

    fn add_unit(&mut self, name: &str) {
        let is_literal = name
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || ":_.@-".contains(it));
        let has_type = [
            ".service", ".socket", ".target", ".timer", ".mount", ".path",
        ]
        .iter()
        .any(|suffix| name.ends_with(suffix));

        if is_literal {
            let suffix = if has_type { "" } else { ".service" };
            self.units.insert(format!("{name}{suffix}"));
        } else {
            self.has_unknown_unit = true;
        }
    }
}

fn read_script(path: &Path) -> Option<String> {
    let metadata = fs::metadata(path).ok()?;
    if !metadata.is_file() || metadata.len() > SCRIPT_BYTES_MAX {
        return None;
    }
    fs::read_to_string(path)
        .ok()
        .filter(|text| text.starts_with("#!"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(command: &str) -> Privileges {
        Privileges::of(&command.to_owned().try_into().unwrap())
    }

    #[test]
    fn a_notify_script_names_its_units() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let script = r#"#!/bin/sh
            # sudo systemctl stop ssh
            case $TWINSITE_ROLE in
              owner) /bin/systemctl --no-block start "coturn" dns.socket 2>/dev/null ;;
              *) systemctl is-active cron && service php8.2-fpm stop || echo systemctl stop failed;;
            esac"#;
        fs::write(&file, script).unwrap();

        let units = ["coturn.service", "dns.socket", "php8.2-fpm.service"];
        let wanted = Privileges {
            units: units.map(String::from).into(),
            ..Privileges::default()
        };
        for shell in ["", "sh "] {
            assert_eq!(of(&format!("{shell}{}", file.path().display())), wanted);
        }
    }

    #[test]
    fn a_computed_unit_gets_no_permission() {
        let found = of("sh -c 'sudo systemctl restart $UNIT'");
        assert!(found.uses_sudo && found.has_unknown_unit && found.units.is_empty());
    }
}
