//! Escapes text for terminals and shells.

use std::path::Path;

/// Maximum length of a person's text on a terminal, in bytes.
const LINE_BYTES_MAX: usize = 256;

/// Returns a person's text as one line of limited length. The text cannot fake other lines or
/// control the terminal.
pub fn one_line(text: &str) -> String {
    escaped(text, LINE_BYTES_MAX)
}

/// Escapes control characters, and replaces the middle of a longer text with `...`. The end often
/// has the remedy.
pub(crate) fn escaped(text: &str, bytes_max: usize) -> String {
    let mut line = String::new();
    for character in text.chars() {
        if is_control(character) {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }

    if line.len() > bytes_max {
        let half = (bytes_max - 3) / 2;
        line.replace_range(
            line.floor_char_boundary(half)..line.ceil_char_boundary(line.len() - half),
            "...",
        );
    }

    line
}

/// Escapes the control characters that JSON and TOML serialisers leave in their strings.
pub fn printable_document(document: &str) -> String {
    let mut printable = String::new();
    for character in document.chars() {
        if is_control(character) && !character.is_ascii() {
            printable += &format!("\\u{:04x}", u32::from(character));
        } else {
            printable.push(character);
        }
    }
    printable
}

/// Whether a character ends a line, controls a terminal, or overrides the direction of writing.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes a path for a POSIX shell, if necessary. A command does not mistake the result for an
/// option.
pub fn shell_path(path: &Path) -> String {
    let path = path.to_string_lossy().replace('\0', "");
    // `scp` reads a colon before the first slash as the end of a host name.
    let is_ambiguous = path.starts_with('-')
        || path
            .split('/')
            .next()
            .is_some_and(|first| first.contains(':'));
    let path = if is_ambiguous {
        format!("./{path}")
    } else {
        path
    };
    shlex::try_quote(&path).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_fake_a_line_or_clear_the_screen() {
        assert_eq!(
            one_line("Strom aus\nOWNER\u{1b}[2J\u{202e}"),
            r"Strom aus\nOWNER\u{1b}[2J\u{202e}"
        );
        assert_eq!(
            one_line("l'été à Köln, 停电 \"x\""),
            "l'été à Köln, 停电 \"x\""
        );
        assert_eq!(printable_document("é\u{9b}\u{202e}\n"), "é\\u009b\\u202e\n");

        let long = one_line(&format!("start{}end", "é".repeat(50_000)));
        assert!(
            long.len() <= 256 && long.starts_with("starté") && long.ends_with("éend"),
            "{long}"
        );
    }

    #[test]
    fn paths_are_single_words_for_the_shell() {
        assert_eq!(
            shell_path(Path::new("meet/hosts/gra-1")),
            "meet/hosts/gra-1"
        );

        for (path, word) in [
            ("my folder", "my folder"),
            ("a;b$(id)'", "a;b$(id)'"),
            ("-r", "./-r"),
            ("a:b/c", "./a:b/c"),
        ] {
            let script = format!("printf %s {}", shell_path(Path::new(path)));
            let output = std::process::Command::new("sh")
                .args(["-c", &script])
                .output()
                .unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), word);
        }
    }
}
