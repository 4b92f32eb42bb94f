//! Checks that the examples in the help texts work when they are pasted into a shell.

use super::tree::CliArguments;
use clap::{Command, CommandFactory};

/// clap wraps the help at the terminal's width, and a wrapped example is no longer one command.
const TERMINAL_COLUMNS: usize = 80;
/// The shell's words that end a program's arguments.
const OPERATORS: [&str; 3] = ["|", "&&", ">"];
/// Ends a value that only the reader can know, such as a token.
const PLACEHOLDER: &str = "...";

/// Returns the lines below "Examples:" in the help of a command and of its subcommands.
fn lines(command: &Command) -> Vec<String> {
    let help = command.get_after_help().map(ToString::to_string);
    let help = help.unwrap_or_default();

    help.lines()
        .skip_while(|line| *line != "Examples:")
        .skip(1)
        .take_while(|line| !line.is_empty())
        .map(str::to_owned)
        .chain(command.get_subcommands().flat_map(lines))
        .collect()
}

/// Returns each example that runs this program, on one line and from the program's name on.
pub(super) fn commands(root: &Command) -> Vec<String> {
    let script = lines(root).join("\n").replace("\\\n", " ");

    script
        .lines()
        .filter(|line| !line.starts_with("  #"))
        .flat_map(|line| line.split(" && "))
        .filter_map(|line| line.find("twinsite ").map(|start| line[start..].to_owned()))
        .collect()
}

/// Returns the words that a shell passes to the program.
fn arguments(example: &str) -> Vec<String> {
    let mut words = shlex::split(example).unwrap();
    let first_operator = words.iter().position(|word| OPERATORS.contains(&&**word));
    words.truncate(first_operator.unwrap_or(words.len()));
    words
}

#[test]
fn every_example_fits_a_narrow_terminal() {
    for line in lines(&CliArguments::command()) {
        assert!(line.chars().count() < TERMINAL_COLUMNS, "{line}");
    }
}

/// The shell would pass such a description to the program.
#[test]
fn no_description_follows_an_example_on_its_line() {
    for line in lines(&CliArguments::command()) {
        assert!(!line.trim_start().contains("  "), "{line}");
    }
}

#[test]
fn the_program_accepts_the_arguments_of_every_example() {
    let root = CliArguments::command();
    let examples = commands(&root);
    assert!(examples.len() > 150, "{} examples", examples.len());

    for example in examples.iter().filter(|it| !it.contains(PLACEHOLDER)) {
        if let Err(error) = root.clone().try_get_matches_from(arguments(example)) {
            let only_shows_help = !error.use_stderr();
            assert!(only_shows_help, "{example}\n{error}");
        }
    }
}
