//! The syntax tree of a Caddyfile.

use crate::location::SourceLocation;
use crate::text::UnsetVariable;

/// A whole file, with its imports expanded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Document {
    /// The global options.
    pub options: Vec<Directive>,
    /// The sites, in source order.
    pub sites: Vec<Site>,
    /// The variables that expanded to an empty text.
    pub unset_variables: Vec<UnsetVariable>,
}

/// A site block: its addresses and directives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// The addresses; never empty.
    pub addresses: Vec<Word>,
    /// The directives, in source order.
    pub directives: Vec<Directive>,
}

/// A directive, subdirective, option or matcher definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directive {
    /// The first word.
    pub name: Word,
    /// The remaining words of the line.
    pub arguments: Vec<Word>,
    /// The directives between its braces, if it has a block.
    pub block: Option<Vec<Directive>>,
}

/// One word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Word {
    /// The text, without quotation marks.
    pub text: String,
    pub place: SourceLocation,
    /// Whether the word was quoted or a heredoc. Braces in such a word do not delimit blocks.
    pub is_quoted: bool,
    /// Whether the word is the first of its line. A continuation after `\` belongs to the same
    /// line.
    pub(crate) begins_line: bool,
    /// Import nesting depth.
    pub(crate) depth: usize,
}

impl Word {
    /// Whether this word opens a block.
    pub(crate) fn is_begin(&self) -> bool {
        self.text == "{" && !self.is_quoted
    }

    /// Whether this word closes a block.
    pub(crate) fn is_end(&self) -> bool {
        self.text == "}" && !self.is_quoted
    }
}
