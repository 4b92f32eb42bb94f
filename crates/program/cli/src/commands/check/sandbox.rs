//! Runs a command within the limits of the node's unit, in a transient unit with the same settings.

use super::user::UNIT;
use std::process::{Command, Stdio};

/// Beginnings of the keys that shape a command's surroundings (systemd.exec(5)).
const COPIED_KEYS: [&str; 24] = [
    "AmbientCapabilities",
    "Bind",
    "CapabilityBoundingSet",
    "Device",
    "Environment",
    "Group",
    "IPAddress",
    "InaccessiblePaths",
    "LoadCredential",
    "LockPersonality",
    "LogsDirectory",
    "MemoryDenyWriteExecute",
    "NoNewPrivileges",
    "Private",
    "ProcSubset",
    "Protect",
    "Read",
    "Restrict",
    "RuntimeDirectory",
    "StateDirectory",
    "SupplementaryGroups",
    "SystemCall",
    "User",
    "WorkingDirectory",
];
/// The node's time limit for a check. The folders of a running node must outlast the trial.
const OWN_SETTINGS: [&str; 3] = [
    "RuntimeMaxSec=5",
    "TimeoutStopSec=1",
    "RuntimeDirectoryPreserve=yes",
];

/// The settings of the node's unit, each as `KEY=VALUE`.
pub(super) struct Sandbox(Vec<String>);

impl Sandbox {
    /// Reads the unit with its drop-ins, and makes sure that a command can run in it.
    pub(super) fn of_node() -> Result<Self, String> {
        let unit = output_of(Command::new("systemctl").args(["cat", UNIT]))?;
        let sandbox = Self::parse(&unit);
        sandbox.run(&["true"], &[])?;
        Ok(sandbox)
    }

    fn parse(unit: &str) -> Self {
        let mut settings = Vec::new();
        let mut is_service = false;
        for line in unit.replace("\\\n", " ").lines().map(str::trim) {
            if line.starts_with('[') {
                is_service = line == "[Service]";
            } else if is_service
                && let Some((key, value)) = line.split_once('=')
                && COPIED_KEYS.iter().any(|start| key.starts_with(start))
            {
                settings.push(format!("{}={}", key.trim(), value.trim()));
            }
        }
        Self(settings)
    }

    /// Runs a command, with some settings changed. The error is one line.
    pub(super) fn run(&self, words: &[&str], changes: &[&str]) -> Result<(), String> {
        let mut command = Command::new("systemd-run");
        command.args(["--quiet", "--wait", "--pipe", "--collect"]);
        // The default description would put the command's secrets into the journal.
        command.arg("--description=twinsite check");

        let copied = self.0.iter().map(String::as_str);
        for setting in copied.chain(OWN_SETTINGS).chain(changes.iter().copied()) {
            command.arg("--property").arg(setting);
        }

        // `env` searches the unit's `PATH`. systemd would expand a single `$`.
        command.arg("/usr/bin/env");
        command.args(words.iter().map(|word| word.replace('$', "$$")));
        output_of(command.stdout(Stdio::null())).map(drop)
    }
}

fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.output();
    let output = output.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    match String::from_utf8_lossy(&output.stderr).lines().next() {
        Some(line) => Err(twinsite_diagnostics::one_line(line)),
        None => Err(output.status.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_of_the_unit_and_its_drop_ins_is_copied() {
        let unit = include_str!("../../../../../../deploy/systemd/twinsite-node.service");
        let drop_in = "[Unit]\nBindsTo=a.service\n[Service]\nProtectProc = \\\n default\n";
        let Sandbox(settings) = Sandbox::parse(&format!("{unit}{drop_in}"));
        let has = |start: &str| settings.iter().any(|setting| setting.starts_with(start));

        let limits = unit
            .lines()
            .skip_while(|line| !line.starts_with("NoNewPrivileges"));
        let missing: Vec<_> = limits
            .filter(|line| line.contains('=') && !has(line))
            .collect();
        assert_eq!(missing, ["RemoveIPC=true", "WantedBy=multi-user.target"]);
        assert!(has("User=twinsite") && !has("Exec") && !has("Restart") && !has("BindsTo"));
        assert_eq!(settings.last().unwrap(), "ProtectProc=default");
    }
}
