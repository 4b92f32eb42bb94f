//! Escaping for XML and HTML.

use std::fmt;

/// Displays text escaped, so that it is safe between tags and in quoted attributes.
pub(super) struct EscapedText<T>(pub(super) T);

impl<T: AsRef<str>> fmt::Display for EscapedText<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use fmt::Write as _;

        for c in self.0.as_ref().chars() {
            match c {
                '&' => f.write_str("&amp;")?,
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '"' => f.write_str("&quot;")?,
                '\'' => f.write_str("&#39;")?,
                '\t' | '\n' => f.write_char(c)?,
                // XML cannot represent these characters.
                '\u{fffe}' | '\u{ffff}' => f.write_char('\u{fffd}')?,
                c if c.is_control() => f.write_char('\u{fffd}')?,
                c => f.write_char(c)?,
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_markup_characters_are_escaped() {
        let hostile = "</td><script>\"it's\" & \u{0}\u{1b}[1m\u{ffff}é\n";
        let expected =
            "&lt;/td&gt;&lt;script&gt;&quot;it&#39;s&quot; &amp; \u{fffd}\u{fffd}[1m\u{fffd}é\n";
        assert_eq!(EscapedText(hostile).to_string(), expected);
    }
}
