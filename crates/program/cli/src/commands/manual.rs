//! Manual pages, one for each command. Examples stay commands that can be copied: `clap_mangen`
//! fills them as prose, which joins lines and hyphenates addresses.

use super::configure::key_reference::manual_page;
use super::configure::schema::configuration_files;
use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use std::io;
use std::path::Path;

/// Placeholder for the text after the options while the page is rendered.
const MARK: &str = "TEXT-AFTER-OPTIONS";

/// Writes the pages of a command and of all its subcommands into a folder.
pub(super) fn write(command: Command, folder: &Path) -> io::Result<()> {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    for (file, schema) in configuration_files() {
        std::fs::write(
            folder.join(format!("twinsite-{file}.5")),
            manual_page(file, schema.as_value()),
        )?;
    }
    write_page(command, folder)
}

fn write_page(command: Command, folder: &Path) -> io::Result<()> {
    for inner in command
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set())
    {
        write_page(inner.clone(), folder)?;
    }
    let (name, text) = page(command)?;
    std::fs::write(folder.join(name), text)
}

/// Returns the file name and the content of a page.
fn page(command: Command) -> io::Result<(String, String)> {
    let after = command
        .get_after_long_help()
        .or_else(|| command.get_after_help())
        .map(ToString::to_string);
    let command = match &after {
        Some(_) => command.after_help(MARK).after_long_help(MARK),
        None => command,
    };
    let man = Man::new(command);
    let mut page = Vec::new();
    man.render(&mut page)?;

    let page = String::from_utf8(page).map_err(io::Error::other)?;
    // Without `.nh`, a long address or option is broken with a hyphen that is not part of it.
    let page = page.replacen(".SH NAME\n", ".nh\n.SH NAME\n", 1);
    let marked = format!(".SH EXTRA\n{}\n", MARK.replace('-', "\\-"));
    Ok((
        man.get_filename(),
        page.replace(&marked, &after.as_deref().map(section).unwrap_or_default()),
    ))
}

/// The text after the options. Indented lines are examples and stay as they are; the others are
/// prose.
fn section(text: &str) -> String {
    let (title, text) = match text.strip_prefix("Examples:\n") {
        Some(rest) => ("EXAMPLES", rest),
        None => ("NOTES", text),
    };
    let mut roff = Roff::new();
    roff.control("SH", [title]);

    let mut is_example = false;
    for line in text.lines() {
        if is_example != line.starts_with("  ") {
            is_example = !is_example;
            roff.control(if is_example { "EX" } else { "EE" }, []);
        }
        if line.is_empty() {
            roff.control("PP", []);
        } else {
            roff.text([roman(line)]);
        }
    }

    if is_example {
        roff.control("EE", []);
    }
    escape_typographic(roff.to_roff())
}

/// Escapes the characters that `groff` would print as typographic ones, which no shell understands.
fn escape_typographic(page: String) -> String {
    [
        ("'", r"\*(Aq"),
        ("`", r"\(ga"),
        ("^", r"\(ha"),
        ("~", r"\(ti"),
    ]
    .iter()
    .fold(page, |page, (character, escape)| {
        page.replace(character, escape)
    })
}

#[cfg(test)]
mod tests {
    use crate::commands::manual::*;
    use clap::CommandFactory;

    #[test]
    fn examples_are_not_filled_and_prose_is() {
        let text = "Examples:\n  twinsite one --spec a\n  jq '.a'\n\nProse begins\nand goes on.";
        let lines = [
            ".SH EXAMPLES",
            ".EX",
            "  twinsite one \\-\\-spec a",
            r"  jq \*(Aq.a\*(Aq",
            ".EE",
            ".PP",
            "Prose begins",
            "and goes on.",
            "",
        ];
        assert_eq!(section(text), lines.join("\n"));
    }

    #[test]
    fn every_command_has_a_page_and_no_page_shows_the_mark() {
        let folder = tempfile::tempdir().unwrap();
        write(super::super::tree::CliArguments::command(), folder.path()).unwrap();
        let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap();
        assert!(read("twinsite-init.1").contains(".EX\n  # A web service"));
        assert!(read("twinsite-init.1").contains("\n  twinsite init \\-\\-site gra=10.1.0.1"));
        assert!(read("twinsite-cluster.5").contains("\\fBfailovers_max\\fR (default: 2)"));

        let pages: Vec<_> = std::fs::read_dir(folder.path())
            .unwrap()
            .map(|page| page.unwrap())
            .collect();
        assert!(pages.len() > 40, "{}", pages.len());

        for page in pages {
            let text = std::fs::read_to_string(page.path()).unwrap();
            assert!(
                !text.contains("AFTER") && !text.contains(".SH EXTRA"),
                "{}",
                page.path().display()
            );
        }
    }
}
