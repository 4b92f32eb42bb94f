//! Syntax errors.

use crate::location::SourceLocation;
use crate::text::UnsetVariable;

/// A syntax error with its source location.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct CaddyfileError {
    pub place: SourceLocation,
    pub problem: SyntaxErrorKind,
    /// The variables that expanded to an empty text, and may have caused the error.
    pub unset_variables: Vec<UnsetVariable>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxErrorKind {
    /// The file exceeds the size limit.
    #[error("the file has more than {0} bytes; split it")]
    TooLong(usize),
    /// `{$` without `}`.
    #[error(
        "`{{$` begins an environment variable that does not end; close it with `}}`, as in \
         `{{$NAME}}`"
    )]
    VariableWithoutEnd,
    /// A carriage return without a line feed, which Caddy does not take for the end of a line.
    #[error("this line ends with CR alone; save the file with LF or CRLF")]
    LoneCarriageReturn,
    /// An unterminated quotation.
    #[error("the quotation that begins here does not end; close it with {0}")]
    QuotationWithoutEnd(char),
    /// `<<` without a heredoc marker.
    #[error(
        "`<<` begins a heredoc and needs a marker of letters, digits, `-` and `_` at the end of \
         its line; write \"<<\" in quotation marks for the literal text"
    )]
    NoMarker,
    /// An unterminated heredoc.
    #[error("the heredoc that begins here does not end; write `{0}` on a line of its own")]
    TextWithoutEnd(String),
    /// A heredoc line that is indented less than the closing marker.
    #[error("this heredoc line must begin with `{0}`, the indentation of the closing marker")]
    Padding(String),
    /// An unterminated block.
    #[error("the block that begins here does not end; close it with `}}` on a line of its own")]
    BlockWithoutEnd,
    /// `}` without a block.
    #[error("`}}` ends no block; remove it")]
    EndWithoutBlock,
    /// `{` within a line.
    #[error("`{{` begins a block and must be the last word of its line")]
    BeginWithinLine,
    /// `word{`.
    #[error("`{0}` ends with `{{`; put a space before it")]
    BeginWithoutSpace(String),
    /// `} word`.
    #[error("`{0}` follows a block in its line; write it on a line of its own")]
    WordAfterBlock(String),
    /// A block without a directive.
    #[error("this block has no directive; write a directive before `{{`")]
    BlockOfNothing,
    /// The global options are not the first block.
    #[error("only one block without a name is allowed, before everything else: the global options")]
    OptionsNotFirst,
    /// A list of addresses that ends with a comma.
    #[error("`,` must be followed by another address; add one, or remove the comma")]
    AddressMissing,
    /// A comma within an address.
    #[error("`{0}` contains a comma; put a space after it")]
    CommaInAddress(String),
    /// A duplicate snippet name.
    #[error("a snippet `({0})` is already defined")]
    SnippetTwice(String),
    /// `()`.
    #[error("a snippet needs a name and no other arguments, as in `(name)`")]
    SnippetName,
    /// `&(name)`.
    #[error("named routes are not supported; write a snippet `({0})` and `import {0}`")]
    NamedRoute(String),
    /// More blocks follow a site without braces.
    #[error("a site without braces extends to the end of the file; put braces around each site")]
    SiteWithoutBraces,
    /// `import` without an argument.
    #[error("`import` needs the name of a snippet or of a file")]
    ImportOfNothing,
    /// The import names neither a snippet nor a readable file.
    #[error("`{name}` is neither a previously defined snippet nor a readable file: {why}")]
    Import {
        /// The imported name.
        name: String,
        /// Why it cannot be read.
        why: String,
    },
    /// An import among addresses.
    #[error("`import` among the addresses of a site is not supported; write the addresses here")]
    ImportOfAddresses,
    /// A file that contains sites, imported within one.
    #[error("sites and snippets cannot be imported within a site; import the file outside of it")]
    SitesWithinSite,
    /// Imports are nested too deeply.
    #[error("imports are nested more than {0} deep; does a file or snippet import itself?")]
    ImportsTooDeep(usize),
    /// Imports expand to too many words.
    #[error("the imports expand to more than {0} words")]
    TooManyWords(usize),
    /// An argument index out of range, such as `{args[5]}` with three arguments.
    #[error("`{placeholder}` is out of range: the number of `import` arguments is {given}")]
    NoSuchArgument {
        /// The placeholder as written.
        placeholder: String,
        /// Number of arguments.
        given: usize,
    },
    /// `{args[x]}`.
    #[error(
        "`{0}` is not a valid argument; write `{{args[0]}}` for one, or `{{args[:]}}`, \
         `{{args[1:]}}`, `{{args[:2]}}` as a separate word for several"
    )]
    BadArgument(String),
    /// Blocks are nested too deeply.
    #[error("blocks are nested more than {0} deep")]
    BlocksTooDeep(usize),
}

impl SyntaxErrorKind {
    pub(crate) fn at(self, place: &SourceLocation) -> CaddyfileError {
        CaddyfileError {
            place: place.clone(),
            problem: self,
            unset_variables: Vec::new(),
        }
    }
}
