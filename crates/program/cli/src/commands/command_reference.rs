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

/// Returns the section of a command, followed by those of its subcommands.
fn section(command: &Command, parent: &str) -> String {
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
    let rows: String = command.get_arguments().filter(is_listed).map(row).collect();
    if !rows.is_empty() {
        text += &format!("\n| argument | description |\n|---|---|\n{rows}");
    }
    text.extend(visible(command).map(|inner| section(inner, &name)));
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

    page.extend(commands.iter().map(|command| section(command, "twinsite")));
    for expected in [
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
