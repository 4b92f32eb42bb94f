//! Selects the program that runs as the meeting instances.

use std::path::PathBuf;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum MeetingProgram {
    /// The sample, `twinsite meeting-instance`.
    #[default]
    Sample,
    /// Another program, which must answer `GET /health` with 200. The sample's options are appended
    /// to its arguments: `--exit-with-stdin --listen ADDRESS:PORT --name NAME --announced-file FILE
    /// --answers-file FILE`, and `--redis ADDRESS:PORT` if the cluster manages one.
    Other {
        /// The program and its arguments.
        words: ProgramCommand,
        /// The working directory, so that relative paths mean what the user expects.
        folder: PathBuf,
    },
}

/// A program and its arguments, split as a shell would split them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgramCommand {
    first: String,
    rest: Vec<String>,
}

/// A line is not a valid command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProgramCommandError {
    /// The line is empty.
    #[error("name a program, as in 'node server.js'")]
    Empty,
    /// A quote is not closed.
    #[error("unclosed quote or trailing backslash")]
    Open,
}

impl ProgramCommand {
    /// The program.
    pub fn first(&self) -> &str {
        &self.first
    }

    /// The program's arguments.
    pub fn rest(&self) -> &[String] {
        &self.rest
    }
}

impl std::str::FromStr for ProgramCommand {
    type Err = ProgramCommandError;

    /// Splits a line at blanks, except those that are quoted or escaped. Variables and pipes are
    /// not interpreted.
    fn from_str(line: &str) -> Result<Self, ProgramCommandError> {
        let mut words = shlex::split(line)
            .ok_or(ProgramCommandError::Open)?
            .into_iter();
        let first = words
            .next()
            .filter(|first| !first.is_empty())
            .ok_or(ProgramCommandError::Empty)?;
        Ok(Self {
            first,
            rest: words.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_split_as_in_a_shell() {
        let words: ProgramCommand = "node 'my server.js' --port $PORT|x".parse().unwrap();
        assert_eq!((words.first(), words.rest().len()), ("node", 3));
        assert_eq!(words.rest(), ["my server.js", "--port", "$PORT|x"]);
        assert_eq!(
            "  ".parse::<ProgramCommand>(),
            Err(ProgramCommandError::Empty)
        );
        assert_eq!(
            "'' x".parse::<ProgramCommand>(),
            Err(ProgramCommandError::Empty)
        );
        assert_eq!(
            "node 'x".parse::<ProgramCommand>(),
            Err(ProgramCommandError::Open)
        );
    }
}
