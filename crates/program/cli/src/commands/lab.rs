//! `twinsite lab`: manages a persistent lab.

pub(super) mod arguments;
pub(crate) mod demo;
pub(crate) mod simulate_provider;
pub(super) mod simulate_provider_arguments;
mod stalls;
mod status;
mod supervisor;
mod up;

use arguments::{
    CutArguments, DownArguments, LabCommand, LinkArguments, ProcessArguments, ShellArguments,
    UpArguments,
};

use crate::error::{CliError, Exit};
use crate::{client_file, output};
use rustix::process::Signal;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use twinsite_drill::process_identity::ProcessIdentity;
use twinsite_lab::lab::{self, leftovers};
use twinsite_lab::persistent_lab::{
    ANSWER_TIMEOUT, ControlError, LabName, LabRegistry, LabRegistryError, LabRequest, LabResponse,
    LinkChange, ProcessAction, Record, RegisteredLab, ask,
};

/// Time allowed for a lab to acknowledge a shutdown request.
const HEARING_MAX: Duration = Duration::from_secs(5);
/// Time allowed for a lab to shut down after acknowledging.
const GOING_DOWN_MAX: Duration = Duration::from_secs(40);
/// Time allowed for a lab to exit after a signal.
const TERMINATION_MAX: Duration = Duration::from_secs(10);

/// Time allowed for a killed process to disappear.
const DYING_MAX: Duration = Duration::from_secs(1);

/// `twinsite lab`.
pub(super) fn run(command: &LabCommand) -> Result<Exit, CliError> {
    lab::require_root()?;
    match command {
        LabCommand::Up(arguments) => up(arguments),
        LabCommand::Status(arguments) => status::run(arguments),
        LabCommand::Shell(arguments) => shell(arguments),
        LabCommand::Link(arguments) => link(arguments),
        LabCommand::Cut(arguments) => cut(arguments),
        LabCommand::Kill(arguments) => act(arguments, ProcessAction::Kill),
        LabCommand::Freeze(arguments) => act(arguments, ProcessAction::Freeze),
        LabCommand::Thaw(arguments) => act(arguments, ProcessAction::Thaw),
        LabCommand::Start(arguments) => act(arguments, ProcessAction::Start),
        LabCommand::Down(arguments) => down(arguments),
    }
}

fn up(arguments: &UpArguments) -> Result<Exit, CliError> {
    lab::require()?;
    if arguments.foreground || arguments.detached {
        supervisor::supervise(arguments)
    } else {
        up::run(arguments)
    }
}

/// Returns the named lab, or the only one.
pub(super) fn find(name: Option<&LabName>) -> Result<RegisteredLab, CliError> {
    let register = LabRegistry::default();
    if let Some(name) = name {
        return Ok(register.find(name)?);
    }

    let mut labs = register.labs()?;
    match (labs.pop(), labs.is_empty()) {
        (None, _) => Err(CliError::Unreachable(
            "no lab is up; `twinsite lab up` starts one".to_owned(),
        )),
        (Some(found), true) => Ok(found),
        (Some(last), false) => {
            let names: Vec<_> = labs
                .iter()
                .chain([&last])
                .map(|found| found.name.as_str())
                .collect();
            Err(CliError::Usage(format!(
                "several labs exist: use --name with one of {}",
                names.join(", ")
            )))
        }
    }
}

/// Returns the lab's record, if its supervisor is running.
fn running_record(found: &RegisteredLab) -> Result<&Record, CliError> {
    let record = if found.is_supervised() {
        found.record.as_ref()
    } else {
        None
    };
    record.ok_or_else(|| CliError::Unreachable(supervisor_gone_message(found)))
}

/// Returns the error text for a lab whose supervisor has exited.
pub(super) fn supervisor_gone_message(found: &RegisteredLab) -> String {
    let name = &found.name;
    let pid = found
        .record
        .as_ref()
        .map_or_else(String::new, |record| format!(" {}", record.supervisor.pid));
    format!(
        "the supervisor process{pid} of the lab `{name}` is gone, killed perhaps; `twinsite lab \
         down --name {name}` removes the leftovers"
    )
}

/// Sends a request to the lab's supervisor.
pub(super) fn ask_supervisor(
    found: &RegisteredLab,
    request: LabRequest,
) -> Result<LabResponse, CliError> {
    let record = running_record(found)?;
    if !found.control().exists() {
        let name = &found.name;
        let pid = record.supervisor.pid;
        let problem =
            format!("the lab `{name}` is starting or stopping (process {pid}); try again");
        return Err(CliError::Unreachable(problem));
    }

    match ask(&found.control(), request, ANSWER_TIMEOUT) {
        Ok(answer) => Ok(answer),
        // A supervisor that was just killed refuses connections before its process is gone.
        Err(ControlError::Silent { .. }) if record.supervisor.wait(DYING_MAX) => {
            Err(CliError::Unreachable(supervisor_gone_message(found)))
        }
        Err(error @ ControlError::Silent { .. }) => Err(CliError::Unreachable(error.to_string())),
        Err(error @ ControlError::Strange { .. }) => Err(CliError::Refused(error.to_string())),
    }
}

/// Sends a change request and prints the resulting state.
fn request_change(name: Option<&LabName>, request: LabRequest) -> Result<Exit, CliError> {
    match ask_supervisor(&find(name)?, request)? {
        LabResponse::Done(message) => output::line(&message).map(|()| Exit::Done),
        LabResponse::Refused(why) => Err(CliError::Refused(why)),
        LabResponse::Status(_) => Err(CliError::Refused(
            "received an answer that does not match the request".to_owned(),
        )),
    }
}

fn act(arguments: &ProcessArguments, act: ProcessAction) -> Result<Exit, CliError> {
    request_change(
        arguments.name.as_ref(),
        LabRequest::Process {
            name: arguments.process.clone(),
            act,
        },
    )
}

fn link(arguments: &LinkArguments) -> Result<Exit, CliError> {
    let request = match (&arguments.from, &arguments.to) {
        (Some(from), Some(to)) if arguments.heal => LabRequest::Heal {
            from: from.clone(),
            to: to.clone(),
        },
        (Some(from), Some(to)) => {
            let change = &arguments.change;
            if change.is_empty() {
                let problem = "specify a change to the link: --delay, --jitter, --loss, --rate, \
                     --cut or --heal";
                return Err(CliError::Usage(problem.to_owned()));
            }

            LabRequest::Link(LinkChange {
                from: from.clone(),
                to: to.clone(),
                cut: change.cut,
                delay: change.delay,
                jitter: change.jitter,
                rate: change.rate,
                loss_percent: change.loss,
            })
        }
        _ => LabRequest::HealAll,
    };
    request_change(arguments.name.as_ref(), request)
}

fn cut(arguments: &CutArguments) -> Result<Exit, CliError> {
    let name = arguments.host.clone();
    let request = match arguments.fault {
        Some(kind) => LabRequest::Fault { name, kind },
        None => LabRequest::Host {
            name,
            cut: !arguments.heal,
        },
    };
    request_change(arguments.name.as_ref(), request)
}

/// Replaces this process with a shell or command on a lab host.
fn shell(arguments: &ShellArguments) -> Result<Exit, CliError> {
    let found = find(arguments.name.as_ref())?;
    let record = running_record(&found)?;
    let Some(host) = record.host(&arguments.host) else {
        let names: Vec<_> = record.hosts.iter().map(|host| host.name.as_str()).collect();
        let problem = format!(
            "there is no host `{}`; known hosts: {}",
            arguments.host,
            names.join(", ")
        );
        return Err(CliError::Usage(problem));
    };

    let mut command = Command::new("ip");
    command.args(["netns", "exec", &host.namespace]);
    match &arguments.command[..] {
        [] => {
            let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty());
            command.arg(shell.unwrap_or_else(|| OsString::from("/bin/sh")));
            if std::io::stdin().is_terminal() {
                anstream::eprintln!(
                    "On {} ({}) of the lab `{}`; `exit` leaves it.",
                    host.name,
                    host.address,
                    found.name
                );
            }
        }
        given => {
            command.args(given);
        }
    }

    let prompt = format!("({} {}) ", found.name, host.name);
    command
        .env("TWINSITE_LAB", found.name.as_str())
        .env("TWINSITE_LAB_HOST", &host.name);
    command.env("TWINSITE_CLIENT", found.client_file());

    // `PS1` is for sh. bash sets its prompt in its start-up files, so `PROMPT_COMMAND` prepends
    // ours.
    command.env("PS1", format!("{prompt}# "));
    command.env(
        "PROMPT_COMMAND",
        format!("case $PS1 in '{prompt}'*) ;; *) PS1=\"{prompt}$PS1\";; esac"),
    );
    command.env("PATH", path_with_this_program());

    let source = command.exec();
    Err(CliError::System {
        what: "run `ip netns exec`",
        source,
    })
}

/// Returns a search path in which `twinsite` resolves to this program.
fn path_with_this_program() -> OsString {
    let usual = std::env::var_os("PATH").unwrap_or_default();
    let own = std::env::current_exe()
        .ok()
        .and_then(|program| program.parent().map(PathBuf::from));
    let folders = own.into_iter().chain(std::env::split_paths(&usual));
    std::env::join_paths(folders).unwrap_or(usual)
}

fn down(arguments: &DownArguments) -> Result<Exit, CliError> {
    let register = LabRegistry::default();
    let labs = match &arguments.name {
        None if arguments.all => register.labs()?,
        name => match find(name.as_ref()) {
            Ok(found) => vec![found],
            // The lab is already down.
            Err(
                CliError::Register(LabRegistryError::Unknown { .. }) | CliError::Unreachable(_),
            ) => Vec::new(),
            Err(error) => return Err(error),
        },
    };

    if labs.is_empty() {
        output::line(&arguments.name.as_ref().map_or_else(
            || "no lab is up".to_owned(),
            |name| format!("no lab called `{name}` is up"),
        ))?;
    }

    for found in &labs {
        take_down(found)?;
    }

    // Also remove the leftovers of a killed demo.
    lab::remove_leftovers();
    Ok(Exit::Done)
}

fn take_down(found: &RegisteredLab) -> Result<(), CliError> {
    let name = &found.name;
    if let Some(place) = leftovers::own_namespace(&found.namespaces()) {
        let problem = format!(
            "this shell runs within the lab `{name}`, in {place}, and would be stopped too: \
             leave the shell first"
        );
        return Err(CliError::Usage(problem));
    }

    let was_kept = found.is_supervised();
    if was_kept && let Some(record) = found.record.as_ref() {
        stop_supervisor(found, record.supervisor)?;
    }

    let removed = found.remove()?;
    client_file::forget_demo(&found.client_file());
    if !removed.left.is_empty() {
        let left: Vec<_> = removed.left.iter().map(ToString::to_string).collect();
        let problem = format!(
            "cannot stop these processes of the lab `{name}`: {}",
            left.join(", ")
        );
        return Err(CliError::Refused(problem));
    }

    output::line(&if was_kept {
        format!("the lab `{name}` is down")
    } else {
        format!(
            "removed the leftovers of the lab `{name}`: {} namespaces",
            removed.namespaces
        )
    })
}

/// Asks the supervisor to shut the lab down, and kills it on timeout. The caller removes any
/// leftovers.
fn stop_supervisor(found: &RegisteredLab, supervisor: ProcessIdentity) -> Result<(), CliError> {
    let failed = |source| CliError::System {
        what: "stop the lab's supervisor",
        source,
    };
    let timeout = match ask(&found.control(), LabRequest::Down, HEARING_MAX) {
        Ok(_) => GOING_DOWN_MAX,
        // The supervisor is starting, hung, or already shutting down.
        Err(_) => {
            supervisor.signal(Signal::TERM).map_err(failed)?;
            TERMINATION_MAX
        }
    };
    if supervisor.wait(timeout) {
        return Ok(());
    }

    supervisor.signal(Signal::KILL).map_err(failed)?;
    if supervisor.wait(TERMINATION_MAX) {
        return Ok(());
    }

    let problem = format!(
        "cannot stop process {}, the supervisor of the lab `{}`",
        supervisor.pid, found.name
    );
    Err(CliError::Refused(problem))
}
