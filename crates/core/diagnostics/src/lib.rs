//! Text that people write: reads their files, locates their mistakes, and escapes their text for
//! output.
//!
//! | module | job |
//! |---|---|
//! | `diagnostic` | the format of all messages about files: `FILE:LINE:COLUMN: KEY: problem; remedy` |
//! | `encoding` | turns bytes into text |
//! | `escape` | one-line text for terminals, and quoting for shells |
//! | `file` | reads a file up to a limit; the only I/O of this crate |
//! | `pem` | refuses PEM files of which a part would be skipped |
//! | `toml_input` | parses TOML, and adds position, key and remedy to errors |

mod diagnostic;
mod encoding;
mod escape;
mod file;
mod pem;
mod toml_input;

pub use diagnostic::{Diagnostic, FileError, TextPosition, first_lines};
pub use encoding::without_byte_order_mark;
pub use escape::{one_line, printable_document, shell_path};
pub use file::{SECRET_BYTES_MAX, read_bytes, read_pem, read_secret, read_text, read_toml};
pub use pem::{check_chain, check_pem};
pub use toml_input::{KeyPositions, parse_toml};
