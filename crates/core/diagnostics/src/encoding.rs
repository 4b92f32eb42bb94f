//! Decodes the bytes of a text file. Only UTF-8 is accepted, and the error names any other
//! encoding.

use crate::diagnostic::{Diagnostic, TextPosition};

/// Returns the bytes after the byte-order mark that Windows editors write in UTF-8.
pub fn without_byte_order_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Returns the text without a byte-order mark.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, Diagnostic> {
    if let Some(encoding) = wide_encoding(bytes) {
        return Err(Diagnostic::new(format!(
            "the file is saved as {encoding}; save it as UTF-8"
        )));
    }

    if bytes.contains(&0) {
        return Err(Diagnostic::new(
            "the file is binary; name a text file in UTF-8",
        ));
    }

    let Some(chunk) = without_byte_order_mark(bytes).utf8_chunks().next() else {
        return Ok(String::new());
    };

    let text = chunk.valid();
    if let Some(byte) = chunk.invalid().first() {
        let message = format!(
            "the byte {byte:#04x} is not UTF-8, so the file probably uses a code page such as \
             Windows-1252; save it as UTF-8"
        );
        return Err(Diagnostic {
            position: Some(TextPosition::at(text, text.len())),
            ..Diagnostic::new(message)
        });
    }

    if text.trim_end().contains('\r') && !text.trim_end().contains('\n') {
        return Err(Diagnostic::new(
            "the lines end with CR alone, as on old Macs; save the file with LF or CRLF",
        ));
    }

    Ok(text.to_owned())
}

/// Detects UTF-16 and UTF-32, by their byte-order mark or by the zero bytes of two ASCII
/// characters.
fn wide_encoding(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Some("UTF-32"),
        [0xff, 0xfe, ..]
        | [0xfe, 0xff, ..]
        | [1..=127, 0, 1..=127, 0, ..]
        | [0, 1..=127, 0, 1..=127, ..] => Some("UTF-16"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf_8_is_read_with_or_without_a_byte_order_mark() {
        for text in ["", "a = 1\r", "é = 1\r\nb = 2\r\n"] {
            assert_eq!(decode(text.as_bytes()).unwrap(), text);
            assert_eq!(decode(format!("\u{feff}{text}").as_bytes()).unwrap(), text);
        }
    }

    #[test]
    fn other_encodings_are_named() {
        for (bytes, message) in [
            (
                &b"\xff\xfea\0=\0"[..],
                "the file is saved as UTF-16; save it as UTF-8",
            ),
            (b"\0a\0=", "the file is saved as UTF-16;"),
            (b"\xff\xfe\0\0a\0\0\0", "the file is saved as UTF-32;"),
            (b"a = 1\n# \xe9t\xe9", "2:3: the byte 0xe9 is not UTF-8"),
            (b"# a\rb = 1\r", "the lines end with CR alone"),
            (b"\x7fELF\x02\0", "the file is binary"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.starts_with(message), "{error}");
        }
    }
}
