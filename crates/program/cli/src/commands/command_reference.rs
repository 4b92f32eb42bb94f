//! Generates `docs/reference/commands.md` from the help texts.

use super::tree::CliArguments;
use clap::builder::PossibleValue;
use clap::{Arg, ArgAction, Command, CommandFactory};

const PATH: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../docs/reference/commands.md"
);
const HEAD: &str = "# Commands\n\n\
     Generated from the program. `twinsite help COMMAND` and `man twinsite-COMMAND` have the \
     same text.\n\
     [Files and exit codes](files.md) describes the client file, which most commands need.\n\n\
     | command | purpose |\n\
     |---|---|\n";
/// The options that most commands have. The page describes them once.
const COMMON_OPTIONS: [&str; 2] = ["client", "json"];
/// A command whose common options have their usual meaning.
const TYPICAL_COMMAND: &str = "status";
const ARGUMENTS_HEAD: &str = "\n| argument | description |\n|---|---|\n";

/// Joins the lines of a help text, for a cell of a table.
fn cell(text: Option<&impl ToString>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    text.split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .replace('|', "\\|")
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set())
}

fn row(argument: &Arg) -> String {
    let mut description = cell(argument.get_help());
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values = values
            .iter()
            .filter(|value| !value.is_hide_set())
            .map(PossibleValue::get_name);
        let defaults = argument
            .get_default_values()
            .iter()
            .filter_map(|value| value.to_str());

        for (label, list) in [
            ("One of", values.collect::<Vec<_>>()),
            ("Default", defaults.collect()),
        ] {
            if !list.is_empty() && !description.contains("[default") {
                description += &format!(". {label}: `{}`", list.join("`, `"));
            }
        }
    }
    format!("| `{}` | {description} |\n", cell(Some(argument)))
}

/// Returns the rows that describe the common options.
fn common_rows(root: &Command) -> Vec<String> {
    let command = root.find_subcommand(TYPICAL_COMMAND).unwrap();

    command
        .get_arguments()
        .filter(|argument| COMMON_OPTIONS.contains(&argument.get_long().unwrap_or_default()))
        .map(row)
        .collect()
}

/// Returns the section of a command, followed by those of its subcommands.
fn section(command: &Command, parent: &str, common_rows: &[String]) -> String {
    let name = format!("{parent} {}", command.get_name());
    let level = "#".repeat(name.split(' ').count());
    let usage = command.clone().render_usage();
    let mut text = format!(
        "\n{level} {name}\n\n{}.\n\n```text\n{usage}\n",
        cell(command.get_about())
    );
    if let Some(examples) = command
        .get_after_long_help()
        .or_else(|| command.get_after_help())
    {
        text += &format!("\n{examples}\n");
    }

    text += "```\n";
    let is_listed = |argument: &&Arg| {
        !argument.is_hide_set() && !matches!(argument.get_action(), ArgAction::Help)
    };
    let (common, own): (Vec<_>, Vec<_>) = command
        .get_arguments()
        .filter(is_listed)
        .partition(|argument| common_rows.contains(&row(argument)));

    if !own.is_empty() {
        text += ARGUMENTS_HEAD;
        text.extend(own.into_iter().map(row));
    }
    if !common.is_empty() {
        let names: Vec<_> = common.into_iter().filter_map(Arg::get_long).collect();
        text += &format!("\nCommon options: `--{}`.\n", names.join("`, `--"));
    }

    text.extend(visible(command).map(|inner| section(inner, &name, common_rows)));
    text
}

#[test]
fn the_manual_lists_every_command_with_its_options() {
    let mut root = CliArguments::command().disable_help_subcommand(true);
    root.build();
    let mut commands: Vec<_> = visible(&root).collect();
    commands.sort_by_key(|command| command.get_name());

    let mut page = HEAD.to_owned();
    for command in &commands {
        page += &format!(
            "| [`{0}`](#twinsite-{0}) | {1} |\n",
            command.get_name(),
            cell(command.get_about())
        );
    }

    let common_rows = common_rows(&root);
    page += "\n## Common options\n\nEach command's section says which of these options it takes.\n";
    page += ARGUMENTS_HEAD;
    page += &common_rows.concat();

    for command in &commands {
        page += &section(command, "twinsite", &common_rows);
    }

    for expected in [
        "\nCommon options: `--client`, `--json`.\n",
        "\n### twinsite members add\n",
        "| `--profile <PROFILE>` |",
        "`region`, `wan`. Default: `wan` |",
    ] {
        assert!(page.contains(expected), "{expected}");
    }

    if std::env::var_os("TWINSITE_UPDATE_DOCS").is_some() {
        std::fs::write(PATH, &page).unwrap();
    }

    let is_current = std::fs::read_to_string(PATH).unwrap() == page;
    assert!(
        is_current,
        "docs/reference/commands.md is outdated; run this test with TWINSITE_UPDATE_DOCS=1"
    );
}
