//! Turns the bytes of a text file into text.

use crate::diagnostic::{Diagnostic, TextPosition};

/// Returns the bytes after the byte-order mark of UTF-8, for JSON that comes from the network.
pub fn without_byte_order_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Decodes UTF-8, or the encoding that a byte-order mark names. The text has no such mark.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, Diagnostic> {
    let (text, _, _) = encoding_rs::UTF_8.decode(bytes);

    // The decoder replaces each invalid byte. NUL is valid, but no person writes it.
    match text.find([char::REPLACEMENT_CHARACTER, '\0']) {
        None => Ok(text.into_owned()),
        Some(offset) => Err(Diagnostic {
            position: Some(TextPosition::at(&text, offset)),
            ..Diagnostic::new("this is not text in the encoding UTF-8; save the file as UTF-8")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_with_or_without_a_byte_order_mark() {
        for text in ["", "a = 1\r", "é = 1\r\nb = 2\r\n"] {
            let marked = format!("\u{feff}{text}");
            let wide: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), marked.as_bytes(), &wide] {
                assert_eq!(decode(bytes).unwrap(), text);
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_at_their_first_sign() {
        for (bytes, position) in [
            (&b"a\0=\0"[..], "1:2"),
            (b"\xff\xfe\0\0a\0\0\0", "1:1"),
            (b"a = 1\n# \xe9t\xe9", "2:3"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(
                error.starts_with(position) && error.contains("UTF-8"),
                "{error}"
            );
        }
    }
}
