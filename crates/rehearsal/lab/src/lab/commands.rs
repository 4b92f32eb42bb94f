//! Runs the programs that change a namespace.

use super::error::{LabError, TUN};
use super::names::NAMES;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Checks that a lab can be created here. The error names the missing requirement.
pub fn require() -> Result<(), LabError> {
    require_root()?;
    let program = "ip";
    let package = "iproute2";
    if Command::new(program)
        .arg("-V")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_err()
    {
        return Err(LabError::Missing { program, package });
    }

    File::options()
        .read(true)
        .write(true)
        .open(TUN)
        .map_err(LabError::NoTaps)?;
    Ok(())
}

/// Checks that this process runs as root, which labs require.
pub fn require_root() -> Result<(), LabError> {
    if rustix::process::geteuid().is_root() {
        Ok(())
    } else {
        Err(LabError::NotRoot)
    }
}

/// Moves this thread into the named network namespace. Threads and processes that it starts inherit
/// the namespace.
pub fn enter(namespace: &str) -> Result<(), LabError> {
    let path = Path::new(NAMES).join(namespace);
    let entered = File::open(&path).and_then(|file| {
        Ok(move_into_link_name_space(
            file.as_fd(),
            Some(LinkNameSpaceType::Network),
        )?)
    });
    entered.map_err(|source| LabError::Enter { path, source })
}

/// Changes kernel settings in one namespace.
pub(super) fn set(namespace: &str, settings: &[(&str, &str)]) -> Result<(), LabError> {
    let change = || {
        enter(namespace)?;
        settings.iter().try_for_each(|(setting, value)| {
            std::fs::write(setting, value).map_err(|source| LabError::Enter {
                path: PathBuf::from(setting),
                source,
            })
        })
    };

    // Use a separate thread, because a thread stays in the namespace that it has entered.
    std::thread::scope(|scope| scope.spawn(change).join()).unwrap_or_else(|_| {
        let source = io::Error::other("the thread in the host's namespace panicked");
        Err(LabError::Enter {
            path: Path::new(NAMES).join(namespace),
            source,
        })
    })
}

/// Checks that `nft` is installed. Only some faults need it.
pub(super) fn require_nft() -> Result<(), LabError> {
    let program = "nft";
    let package = "nftables";
    let status = Command::new(program)
        .arg("-v")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    status
        .map(drop)
        .map_err(|_| LabError::Missing { program, package })
}

/// Runs several `ip` commands in one namespace, in a single process.
pub(super) fn batch(namespace: &str, commands: &[String]) -> Result<(), LabError> {
    feed(
        "ip",
        &["-netns", namespace, "-batch", "-"],
        &commands.join("\n"),
    )
}

pub(super) fn run(program: &str, arguments: &[&str]) -> Result<(), LabError> {
    feed(program, arguments, "")
}

/// Runs a program to completion, with `input` on its standard input.
pub(super) fn feed(program: &str, arguments: &[&str], input: &str) -> Result<(), LabError> {
    let failed = |problem: String| LabError::Command {
        command: std::iter::once(program)
            .chain(arguments.iter().copied())
            .collect::<Vec<_>>()
            .join(" "),
        problem,
    };

    let ended = || -> io::Result<_> {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes())?;
        }
        child.wait_with_output()
    };

    let output = ended().map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(
            String::from_utf8_lossy(&output.stderr)
                .trim()
                .replace('\n', "; "),
        ))
    }
}
