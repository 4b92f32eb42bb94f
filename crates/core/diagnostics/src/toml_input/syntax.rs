//! Explains syntax errors. The parser's message often names a consequence, so the cause is taken
//! from the line.

/// Returns the problem and the remedy for a line that is not valid TOML.
pub(super) fn explain(problem: &str, line: &str) -> String {
    let line = line
        .strip_suffix('\r')
        .unwrap_or(line)
        .trim_start_matches('\u{feff}');
    let code = outside_strings(line);
    if let Some(message) = code.chars().find_map(foreign_character) {
        return message;
    }

    let code = code.trim();
    let value = code.split_once('=').map(|(_, value)| value.trim());

    let message = match value {
        _ if problem.starts_with("duplicate key") => {
            "this is defined twice; write each key once, and repeated tables with double \
             brackets, such as [[site]]"
        }
        _ if code.starts_with("```") => "this line is a Markdown code fence; remove it",
        _ if code.starts_with([';', '/']) || code.contains(" //") => {
            "this is not a TOML comment; start comments with #"
        }
        Some(value) if value.ends_with([';', ',']) && !value.contains(['[', '{']) => {
            "a value has no terminator in TOML; remove the last `;` or `,`"
        }
        Some("") => "the value is missing; write it after `=`, on the same line",
        Some(value) if is_boolean_word(value) => {
            return format!("`{value}` is not a TOML value; write true or false");
        }
        Some(value) if !value.contains(['"', '\'', '[', '{', '=']) => {
            return format!(
                "`{value}` is not a TOML value; write text in quotes, as \"{value}\", or a \
                 number as plain digits"
            );
        }
        Some(_) if problem.contains("date") => {
            "a list cannot contain a range; write each number, as in [8080, 8081]"
        }
        Some(_) if problem.contains("escape") => {
            "this backslash starts an invalid escape sequence; double it, or write the text in \
             single quotes"
        }
        None if code.contains(':') || code.starts_with('{') => {
            "this looks like YAML or JSON; write TOML, with lines of the form `key = value`"
        }
        _ => {
            return format!(
                "{problem}; correct the TOML syntax here, with lines such as `key = \"text\"` \
                 and `[table]`"
            );
        }
    };
    message.to_owned()
}

/// Returns the line without its comment and without the contents of its strings.
fn outside_strings(line: &str) -> String {
    let mut code = String::new();
    let mut quote = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            // The rest of the line is lost in a comment, except for a CR, which is a mistake
            // anywhere.
            (None, '#') => code.extend(characters.by_ref().filter(|rest| *rest == '\r')),
            (None, '"' | '\'') => {
                quote = Some(character);
                code.push(character);
            }
            (None, _) => code.push(character),
            (Some('"'), '\\') => _ = characters.next(),
            (Some(open), _) if open == character => quote = None,
            (Some(_), _) => {}
        }
    }

    // A string that is not closed may end with a typographic quote.
    if quote.is_some() {
        code.extend(line.trim_end().chars().last());
    }
    code
}

/// Names a character that word processors and chats insert.
fn foreign_character(character: char) -> Option<String> {
    let (name, remedy) = match character {
        '\r' => return Some("a line ends with CR alone; save the file with LF or CRLF".to_owned()),
        '“' | '”' | '„' | '‘' | '’' | '‚' | '«' | '»' => {
            ("a typographic quote", "write \" instead")
        }
        '–' | '—' | '−' => ("a typographic dash", "write - instead"),
        '\u{a0}' | '\u{202f}' | '\u{2007}' => {
            ("a no-break space", "write an ordinary space instead")
        }
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}' | '\u{1a}' => {
            ("an invisible character", "remove it")
        }
        _ if character.is_whitespace() && !character.is_ascii() => {
            ("a special space", "write an ordinary space instead")
        }
        _ => return None,
    };

    Some(format!(
        "this line has {name} (U+{:04X}); {remedy}",
        u32::from(character)
    ))
}

fn is_boolean_word(value: &str) -> bool {
    const WORDS: [&str; 12] = [
        "true", "false", "yes", "no", "on", "off", "y", "n", "oui", "non", "ja", "nein",
    ];
    WORDS.iter().any(|word| value.eq_ignore_ascii_case(word))
}
