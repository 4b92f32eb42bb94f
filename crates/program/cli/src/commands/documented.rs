//! Checks the manual against the program: its commands exist, and its sample output is current.

use super::help_examples;
use super::tree::CliArguments;
use clap::{Command, CommandFactory};
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the text of each page in the project's root and below `docs`.
fn pages() -> Vec<String> {
    let tree = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let entries = |folder: &PathBuf| {
        folder
            .read_dir()
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path())
    };

    let folders: Vec<_> = entries(&tree.join("docs"))
        .chain([tree.join("docs"), tree])
        .collect();
    let files = folders
        .iter()
        .flat_map(entries)
        .filter(|path| path.extension().is_some_and(|it| it == "md"));
    files
        .map(|path| fs::read_to_string(path).unwrap())
        .collect()
}

/// Returns the mistake in a command line. Values are not checked, because many are placeholders.
fn mistake(root: &Command, line: &str) -> Option<String> {
    let words = shlex::split(line).unwrap_or_default();
    let mut command = root;

    for word in words
        .iter()
        .skip(1)
        .take_while(|word| !["--", "|", "&&", ">"].contains(&word.as_str()))
    {
        if let Some(option) = word.trim_matches(['[', ']']).strip_prefix("--") {
            let name = option.split('=').next();
            if !command
                .get_arguments()
                .any(|known| known.get_long() == name && !known.is_hide_set())
            {
                return Some(format!("{line}: no option {word}"));
            }
        } else if let Some(inner) = command
            .get_subcommands()
            .find(|inner| inner.get_name() == word)
        {
            command = inner;
        } else if command.is_subcommand_required_set()
            && word.bytes().all(|b| b.is_ascii_lowercase() || b == b'-')
        {
            return Some(format!("{line}: no command {word}"));
        }
    }
    None
}

/// Returns the commands in shell blocks and in backticks.
fn commands_of_page(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", " ");
    let code = page
        .split("```")
        .enumerate()
        .flat_map(|(index, part)| match index % 2 {
            0 => part.split('`').skip(1).step_by(2).collect(),
            _ => part
                .strip_prefix("sh\n")
                .map(|block| block.lines().collect::<Vec<_>>())
                .unwrap_or_default(),
        });

    let code = code
        .flat_map(|line| line.split(" && "))
        .map(|line| line.trim_start_matches("sudo "));
    code.filter(|line| line.starts_with("twinsite "))
        .map(str::to_owned)
        .collect()
}

#[test]
fn every_documented_command_and_option_exists() {
    let mut root = CliArguments::command();
    let mut lines = help_examples::commands(&root);
    root.build();
    assert!(
        mistake(&root, "twinsite certify ada").is_some()
            && mistake(&root, "twinsite status --jsno").is_some()
    );

    lines.extend(pages().iter().flat_map(|page| commands_of_page(page)));
    let mistakes: Vec<_> = lines
        .iter()
        .filter_map(|line| mistake(&root, line))
        .collect();
    assert!(
        lines.len() > 300 && mistakes.is_empty(),
        "{} commands: {mistakes:#?}",
        lines.len()
    );
}

#[test]
fn every_sample_of_output_is_part_of_its_snapshot() {
    let pages = pages();
    let snapshots = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/commands/snapshots");
    let samples: Vec<_> = pages
        .iter()
        .flat_map(|page| page.split("<!-- snapshot: ").skip(1))
        .collect();
    assert!(samples.len() >= 8, "{} samples", samples.len());

    for sample in samples {
        let (name, rest) = sample.split_once(" -->\n```text").unwrap();
        let lines = rest.split("```").next().unwrap();
        let snapshot = fs::read_to_string(snapshots.join(format!("{name}.snap"))).unwrap();
        assert!(
            snapshot.contains(lines),
            "copy these lines from {name}.snap again:{lines}"
        );
    }
}
