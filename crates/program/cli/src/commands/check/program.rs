//! Checks that the commands of `[program]` can work within the limits of the node's unit.

use super::sandbox::Sandbox;
use super::user::EffectiveUser;
use crate::privileges::Privileges;
use std::fs;
use std::path::Path;
use twinsite_diagnostics::shell_path;
use twinsite_node_config::config::{CommandLine, HostConfig};

const POLKIT_FOLDERS: [&str; 2] = ["/etc/polkit-1/rules.d", "/usr/share/polkit-1/rules.d"];

/// The limits that usual scripts meet: the setting that lifts one, and what it forbids.
const LIMITS: [(&str, &str); 4] = [
    ("ProtectProc=default", "hides the processes of other users"),
    ("PrivateTmp=false", "has its own /tmp"),
    ("ProtectHome=read-only", "hides /home and /root"),
    (
        "MemoryDenyWriteExecute=false",
        "forbids just-in-time compilers",
    ),
];

/// Returns why a command would fail. Those are only warnings, because its server may be stopped.
pub(super) fn warnings(loaded: &HostConfig, config: &Path, is_owner: bool) -> Vec<String> {
    let Some(program) = &loaded.node.program else {
        return Vec::new();
    };
    // A node outside the unit has none of its limits.
    let EffectiveUser::Service(user) = EffectiveUser::of(config) else {
        return Vec::new();
    };

    let mut warnings = Vec::new();
    let rules = polkit_rules(&user.name);
    let render = format!(
        "twinsite render systemd {} --config {}",
        loaded.me.name,
        shell_path(config)
    );
    for (key, command) in [("check", &program.check), ("on_change", &program.on_change)] {
        let needed = command.as_ref().map(Privileges::of).unwrap_or_default();
        let missing = missing_privileges(&needed, &rules, &render);
        warnings.extend(missing.iter().map(|why| format!("program.{key} {why}")));
    }

    match Sandbox::of_node() {
        Ok(sandbox) => {
            warnings.extend(
                program
                    .check
                    .as_ref()
                    .and_then(|check| try_check(&sandbox, check, is_owner)),
            );
            warnings.extend(
                program
                    .on_change
                    .as_ref()
                    .and_then(|on_change| find_program(&sandbox, on_change)),
            );
        }
        Err(why) => warnings.push(format!(
            "[program] was not tried within the limits of the node's unit ({why}); that needs a \
             running systemd and D-Bus"
        )),
    }
    warnings
}

/// Returns the text of the polkit rules that name a user.
fn polkit_rules(user: &str) -> String {
    let files = POLKIT_FOLDERS
        .iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let texts = files.flat_map(|file| fs::read_to_string(file.path()));
    texts.filter(|text| text.contains(user)).collect()
}

/// `render` is the command that prints the missing rules.
fn missing_privileges(needed: &Privileges, rules: &str, render: &str) -> Vec<String> {
    let mut lines = Vec::new();
    if needed.uses_sudo {
        lines.push(
            "uses `sudo`, which the node's unit forbids; put that work into a unit, and call \
             `systemctl start` without `sudo`"
                .to_owned(),
        );
    }

    let named: Vec<_> = rules.split(['"', '\'']).collect();
    for unit in needed
        .units
        .iter()
        .filter(|unit| !named.contains(&unit.as_str()))
    {
        lines.push(format!(
            "controls {unit}, which no polkit rule allows; install `polkitd`, and the rule that \
             `{render}` prints"
        ));
    }
    if needed.has_unknown_unit && rules.is_empty() {
        lines.push(format!(
            "controls a unit, which no polkit rule allows; write its name without a variable, so \
             that `{render}` prints the rule"
        ));
    }
    lines
}

fn try_check(sandbox: &Sandbox, check: &CommandLine, is_owner: bool) -> Option<String> {
    let role = if is_owner {
        "TWINSITE_ROLE=owner"
    } else {
        "TWINSITE_ROLE=standby"
    };
    let mut words = vec![role, &check.program];
    words.extend(check.arguments.iter().map(String::as_str));
    diagnose(|changes| sandbox.run(&words, changes))
}

/// Runs a check. After a failure, it lifts one limit at a time to find the cause.
fn diagnose(run: impl Fn(&[&str]) -> Result<(), String>) -> Option<String> {
    let error = run(&[]).err()?;
    let cause = LIMITS.iter().find(|(setting, _)| run(&[setting]).is_ok());
    Some(match cause {
        Some((setting, limit)) => format!(
            "program.check fails ({error}), because the node's unit {limit}; write `systemctl \
             is-active --quiet UNIT` instead, or add `{setting}` with `systemctl edit \
             twinsite-node`"
        ),
        None => format!(
            "program.check fails in the node's unit ({error}); start its server, and make sure \
             that the command needs no root (as `killall -0` does), writes only to /tmp, and \
             ends within 5 s"
        ),
    })
}

/// Only looks for the program of `on_change`, because a call would start or stop a server.
fn find_program(sandbox: &Sandbox, CommandLine { program, .. }: &CommandLine) -> Option<String> {
    let words = ["sh", "-c", r#"test -x "$(command -v "$0")""#, program];
    sandbox.run(&words, &[]).err()?;
    Some(format!(
        "program.on_change: the node's unit cannot run `{program}`; put it into /usr/local/bin, \
         with the mode 755"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_check_blames_only_the_limit_that_causes_it() {
        let needing = |setting: &str| {
            diagnose(|changes| {
                changes
                    .contains(&setting)
                    .then_some(())
                    .ok_or("no".to_owned())
            })
            .unwrap()
        };
        assert!(needing("ProtectProc=default").contains("add `ProtectProc=default` with"));
        assert!(needing("PrivateTmp=false").contains("has its own /tmp"));
        assert!(needing("a running server").contains("start its server"));
        assert_eq!(diagnose(|_| Ok(())), None);
    }

    #[test]
    fn a_unit_needs_a_rule_with_its_own_name() {
        let command = "systemctl restart turn".to_owned().try_into().unwrap();
        let missing = |rules| missing_privileges(&Privileges::of(&command), rules, "render");
        assert!(missing(r#"unit == "coturn.service""#)[0].starts_with("controls turn.service"));
        assert_eq!(missing(r#"unit == "turn.service""#), [""; 0]);
    }
}
