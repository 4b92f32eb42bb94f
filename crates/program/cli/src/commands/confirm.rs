//! Confirmation prompts before risky changes.

use crate::error::CliError;
use std::io::{self, BufRead, IsTerminal, Write};

/// Whether standard input and standard error are terminals. Scripts are never prompted.
pub(super) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks a question and returns whether the answer is yes. No answer means no.
pub(super) fn ask(question: &str) -> Result<bool, CliError> {
    let mut answer = String::new();
    let read = write!(anstream::stderr(), "{question} [y/N] ")
        .and_then(|()| anstream::stderr().flush())
        .and_then(|()| io::stdin().lock().read_line(&mut answer));
    read.map_err(|source| CliError::System {
        what: "read an answer",
        source,
    })?;
    Ok(is_yes(&answer))
}

/// Prompts at a terminal and fails unless the answer is yes. Scripts and `--yes` skip the prompt.
pub(super) fn confirm(question: &str, yes: bool) -> Result<(), CliError> {
    if yes || !is_interactive() || ask(question)? {
        return Ok(());
    }
    Err(CliError::Refused("nothing was changed".to_owned()))
}

fn is_yes(answer: &str) -> bool {
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use crate::commands::confirm::*;

    #[test]
    fn only_yes_is_yes() {
        assert!([" y\n", "Yes\r\n"].into_iter().all(is_yes));
        assert!(!["", "\n", "n\n", "yesterday\n"].into_iter().any(is_yes));
    }
}
