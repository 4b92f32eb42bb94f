//! Parses words into options, snippets, sites, directives and blocks.

use crate::document::{Directive, Document, Site, Word};
use crate::environment::SourceEnvironment;
use crate::error::{CaddyfileError, SyntaxErrorKind};
use crate::import::Imports;
use crate::text::UnsetVariable;
use std::collections::VecDeque;

/// Maximum nesting depth of blocks.
const DEPTH_MAX: usize = 32;

/// Parses a file and its imports into one document.
pub(crate) struct Parser<'s> {
    imports: Imports<'s>,
    words: VecDeque<Word>,
}

impl<'s> Parser<'s> {
    pub(crate) fn new(
        environment: &'s dyn SourceEnvironment,
        unset: &'s mut Vec<UnsetVariable>,
    ) -> Self {
        Self {
            imports: Imports::new(environment, unset),
            words: VecDeque::new(),
        }
    }

    /// Parses all words.
    pub(crate) fn document(mut self, words: Vec<Word>) -> Result<Document, CaddyfileError> {
        self.words = words.into();
        let mut document = Document::default();

        let mut is_first = true;
        while let Some(word) = self.words.front() {
            if word.is_begin() {
                let Some(begin) = self.words.pop_front() else {
                    break;
                };
                if !is_first {
                    return Err(SyntaxErrorKind::OptionsNotFirst.at(&begin.place));
                }
                document.options = self.block(&begin, 1)?;
            } else if word.is_end() {
                return Err(SyntaxErrorKind::EndWithoutBlock.at(&word.place));
            } else if word.text == "import" && !word.is_quoted {
                self.import_here()?;
            } else if word.text.starts_with("&(") {
                let name = word
                    .text
                    .trim_start_matches("&(")
                    .trim_end_matches(')')
                    .to_owned();
                return Err(SyntaxErrorKind::NamedRoute(name).at(&word.place));
            } else if word.text.starts_with('(') && !word.is_quoted {
                self.snippet()?;
            } else {
                document.sites.push(self.site()?);
            }
            is_first = false;
        }
        Ok(document)
    }

    /// Whether the next word is on the current line.
    fn line_goes_on(&self) -> bool {
        self.words.front().is_some_and(|word| !word.begins_line)
    }

    /// Takes the next word if it is on the current line.
    fn next_of_line(&mut self) -> Option<Word> {
        if self.line_goes_on() {
            self.words.pop_front()
        } else {
            None
        }
    }

    /// Replaces an `import` line with the imported words. Like any directive, the import takes its
    /// whole line.
    fn import_here(&mut self) -> Result<(), CaddyfileError> {
        let import = self.directive_words()?;
        let imported = self.imports.resolve(&import)?;
        self.put_in_front(imported);
        Ok(())
    }

    fn put_in_front(&mut self, words: Vec<Word>) {
        for word in words.into_iter().rev() {
            self.words.push_front(word);
        }
    }

    /// Parses `(name) { ... }`. The body stays a list of words, which is parsed at each import.
    fn snippet(&mut self) -> Result<(), CaddyfileError> {
        let Some(header) = self.words.pop_front() else {
            return Ok(());
        };

        let name = header
            .text
            .strip_prefix('(')
            .and_then(|rest| rest.strip_suffix(')'));
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Err(SyntaxErrorKind::SnippetName.at(&header.place));
        };

        let begin = self
            .words
            .pop_front()
            .filter(|word| word.is_begin() && !word.begins_line);
        let begin = begin.ok_or_else(|| SyntaxErrorKind::SnippetName.at(&header.place))?;
        let inner = self.words_of_block(&begin)?;
        self.imports.define(name, &header, inner)
    }

    /// Parses `address[, address] { ... }`, or a site without braces, which extends to the end of
    /// the file.
    fn site(&mut self) -> Result<Site, CaddyfileError> {
        let mut addresses: Vec<Word> = Vec::new();
        let mut another = true;

        loop {
            let Some(word) = self.words.front() else {
                if another && let Some(last) = addresses.last() {
                    return Err(SyntaxErrorKind::AddressMissing.at(&last.place));
                }
                return Ok(Site {
                    addresses,
                    directives: Vec::new(),
                });
            };

            if word.begins_line && !another {
                let directives = self.rest_of_file()?;
                return Ok(Site {
                    addresses,
                    directives,
                });
            }

            if word.is_begin() {
                if another && let Some(last) = addresses.last() {
                    return Err(SyntaxErrorKind::AddressMissing.at(&last.place));
                }
                let Some(begin) = self.words.pop_front() else {
                    continue;
                };
                let directives = self.block(&begin, 1)?;
                return Ok(Site {
                    addresses,
                    directives,
                });
            }

            if word.is_end() {
                return Err(SyntaxErrorKind::EndWithoutBlock.at(&word.place));
            }
            let Some(mut word) = self.words.pop_front() else {
                continue;
            };

            check_brace(&word)?;
            if word.text == "import" {
                return Err(SyntaxErrorKind::ImportOfAddresses.at(&word.place));
            }

            another = word.text.ends_with(',');
            word.text.truncate(word.text.len() - usize::from(another));
            if word.text.contains(',') {
                return Err(SyntaxErrorKind::CommaInAddress(word.text).at(&word.place));
            }
            if word.text.is_empty() {
                return Err(SyntaxErrorKind::AddressMissing.at(&word.place));
            }
            addresses.push(word);
        }
    }

    /// Parses the directives of a site without braces.
    fn rest_of_file(&mut self) -> Result<Vec<Directive>, CaddyfileError> {
        let mut directives = Vec::new();
        while let Some(word) = self.words.front() {
            if word.is_end() {
                return Err(SyntaxErrorKind::EndWithoutBlock.at(&word.place));
            }
            if word.text.starts_with('(') && !word.is_quoted {
                return Err(SyntaxErrorKind::SiteWithoutBraces.at(&word.place));
            }
            directives.extend(self.directive(1)?);
        }
        Ok(directives)
    }

    /// Parses the directives of an open block, up to its end.
    fn block(&mut self, begin: &Word, depth: usize) -> Result<Vec<Directive>, CaddyfileError> {
        if depth > DEPTH_MAX {
            return Err(SyntaxErrorKind::BlocksTooDeep(DEPTH_MAX).at(&begin.place));
        }
        if self.line_goes_on() {
            return Err(SyntaxErrorKind::BeginWithinLine.at(&begin.place));
        }

        let mut directives = Vec::new();
        loop {
            let Some(word) = self.words.front() else {
                return Err(SyntaxErrorKind::BlockWithoutEnd.at(&begin.place));
            };
            if word.is_end() {
                self.words.pop_front();
                self.check_end()?;
                return Ok(directives);
            }
            directives.extend(self.directive(depth)?);
        }
    }

    /// Parses one directive. Returns `None` after expanding an import.
    fn directive(&mut self, depth: usize) -> Result<Option<Directive>, CaddyfileError> {
        let Some(name) = self.words.pop_front() else {
            return Ok(None);
        };
        if name.is_begin() {
            return Err(SyntaxErrorKind::BlockOfNothing.at(&name.place));
        }
        if name.text == "import" && !name.is_quoted {
            self.words.push_front(name);
            self.import_here()?;
            return Ok(None);
        }

        if name.text.starts_with('(') && name.text.ends_with(')') && !name.is_quoted {
            return Err(SyntaxErrorKind::SitesWithinSite.at(&name.place));
        }

        check_brace(&name)?;
        let mut directive = Directive {
            name,
            arguments: Vec::new(),
            block: None,
        };

        while let Some(word) = self.next_of_line() {
            if word.is_begin() {
                directive.block = Some(self.block(&word, depth + 1)?);
                break;
            }
            if word.is_end() {
                // `name }` ends the block as `}` on a line of its own does.
                self.words.push_front(word);
                break;
            }
            check_brace(&word)?;
            directive.arguments.push(word);
        }

        Ok(Some(directive))
    }

    /// Checks that only another `}` follows a `}` on its line.
    fn check_end(&self) -> Result<(), CaddyfileError> {
        match self.words.front() {
            Some(word) if !word.begins_line && !word.is_end() => {
                Err(SyntaxErrorKind::WordAfterBlock(word.text.clone()).at(&word.place))
            }
            _ => Ok(()),
        }
    }

    /// Takes the words of an `import`: its line and its block.
    fn directive_words(&mut self) -> Result<Vec<Word>, CaddyfileError> {
        let mut words: Vec<_> = self.words.pop_front().into_iter().collect();
        while let Some(word) = self.next_of_line() {
            if word.is_end() {
                self.words.push_front(word);
                break;
            }
            if word.is_begin() {
                let inner = self.words_of_block(&word)?;
                words.push(word);
                words.extend(inner);
                break;
            }
            words.push(word);
        }
        Ok(words)
    }

    /// Consumes an open block and returns its words without the closing brace.
    fn words_of_block(&mut self, begin: &Word) -> Result<Vec<Word>, CaddyfileError> {
        let mut inner = Vec::new();
        let mut depth = 1_usize;
        while let Some(word) = self.words.pop_front() {
            depth += usize::from(word.is_begin());
            depth -= usize::from(word.is_end());
            if depth == 0 {
                self.check_end()?;
                return Ok(inner);
            }
            inner.push(word);
        }
        Err(SyntaxErrorKind::BlockWithoutEnd.at(&begin.place))
    }
}

/// Rejects `word{`, which lacks the space before the brace.
fn check_brace(word: &Word) -> Result<(), CaddyfileError> {
    let forgot = !word.is_quoted && word.text.len() > 1 && word.text.ends_with('{');
    if forgot {
        Err(SyntaxErrorKind::BeginWithoutSpace(word.text.clone()).at(&word.place))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    /// Files and variables of a test.
    struct TestEnvironment(BTreeMap<&'static str, &'static str>);

    impl SourceEnvironment for TestEnvironment {
        fn variable(&self, _: &str) -> Option<String> {
            None
        }

        fn files(&self, pattern: &str, from: &str) -> Result<Vec<(String, String)>, String> {
            let text = self
                .0
                .get(pattern)
                .ok_or_else(|| format!("not beside {from}"))?;
            Ok(vec![(pattern.to_owned(), (*text).to_owned())])
        }
    }

    fn read(text: &str) -> Result<Document, CaddyfileError> {
        let around = TestEnvironment(BTreeMap::from([
            ("headers", "header A b\nheader C d"),
            ("sites", "b.example {\n respond 2\n}\n"),
            ("itself", "import itself"),
        ]));
        crate::read("Caddyfile", text, &around)
    }

    fn line(directive: &Directive) -> String {
        let words = std::iter::once(&directive.name).chain(&directive.arguments);
        let mut line = words
            .map(|word| word.text.as_str())
            .collect::<Vec<_>>()
            .join(" ");
        if let Some(block) = &directive.block {
            line += &format!(
                " {{{}}}",
                block.iter().map(line_of).collect::<Vec<_>>().join("; ")
            );
        }
        line
    }

    fn line_of(directive: &Directive) -> String {
        line(directive)
    }

    fn format_document(text: &str) -> String {
        let document = read(text).unwrap();
        let mut parts: Vec<String> = document
            .options
            .iter()
            .map(|option| format!("option {}", line(option)))
            .collect();

        for site in &document.sites {
            let addresses: Vec<_> = site
                .addresses
                .iter()
                .map(|word| word.text.as_str())
                .collect();
            let directives: Vec<_> = site.directives.iter().map(line_of).collect();
            parts.push(format!(
                "{} [{}]",
                addresses.join("+"),
                directives.join("; ")
            ));
        }
        parts.join(" | ")
    }

    fn syntax_error(text: &str) -> (usize, usize, SyntaxErrorKind) {
        let error = read(text).unwrap_err();
        (error.place.line, error.place.column, error.problem)
    }

    #[test]
    fn sites_have_addresses_directives_and_blocks() {
        assert_eq!(
            format_document(
                "{\n email a@b\n}\na b {\n encode gzip\n handle /x/* {\n  respond 1 }\n}\nd {\n}\n"
            ),
            "option email a@b | a+b [encode gzip; handle /x/* {respond 1}] | d []"
        );
    }

    #[test]
    fn a_list_of_addresses_goes_on_after_a_comma() {
        assert_eq!(
            format_document("a,\nb c {\n x\n}\n:80 {\n}"),
            "a+b+c [x] | :80 []"
        );
        assert_eq!(
            syntax_error("a, {\n}"),
            (1, 1, SyntaxErrorKind::AddressMissing)
        );
        assert_eq!(syntax_error("a,"), (1, 1, SyntaxErrorKind::AddressMissing));
        assert_eq!(
            syntax_error("a,b {\n}"),
            (1, 1, SyntaxErrorKind::CommaInAddress("a,b".to_owned()))
        );
    }

    #[test]
    fn one_site_needs_no_braces() {
        assert_eq!(
            format_document("a\nencode gzip\nhandle {\n x\n}\n"),
            "a [encode gzip; handle {x}]"
        );
        assert_eq!(format_document("a"), "a []");
    }

    #[test]
    fn snippets_and_files_are_put_where_they_are_imported() {
        assert_eq!(
            format_document(
                "(s) {\n x {args[0]}-{args.1}\n y {args[:]}\n}\na {\n import s 1 2\n z\n}"
            ),
            "a [x 1-2; y 1 2; z]"
        );
        assert_eq!(
            format_document("(s) {\n w {\n  {block}\n }\n}\na {\n import s {\n  p 1\n  q\n }\n}"),
            "a [w {p 1; q}]"
        );

        assert_eq!(
            format_document("import sites\na {\n import headers\n}"),
            "b.example [respond 2] | a [header A b; header C d]"
        );
        assert_eq!(
            format_document("(s) {\n x\n}\n(t) {\n import s\n y\n}\na {\n import t\n}"),
            "a [x; y]"
        );
        assert_eq!(
            format_document("(s) {\n x {args[1:]}\n}\na {\n import s 1\n}"),
            "a [x]"
        );
    }

    #[test]
    fn imported_words_keep_their_source_location() {
        let document = read("(s) {\n x\n}\na {\n import s\n import headers\n}").unwrap();
        let places: Vec<_> = document.sites[0]
            .directives
            .iter()
            .map(|one| one.name.place.to_string())
            .collect();
        assert_eq!(places, ["Caddyfile:2:2", "headers:1:1", "headers:2:1"]);
    }

    #[test]
    fn syntax_errors_have_their_source_location() {
        assert_eq!(
            syntax_error("a {\n x"),
            (1, 3, SyntaxErrorKind::BlockWithoutEnd)
        );
        assert_eq!(
            syntax_error("a {\n}\n}"),
            (3, 1, SyntaxErrorKind::EndWithoutBlock)
        );

        assert_eq!(
            syntax_error("a { x\n}"),
            (1, 3, SyntaxErrorKind::BeginWithinLine)
        );
        assert_eq!(
            syntax_error("a{\n}"),
            (1, 1, SyntaxErrorKind::BeginWithoutSpace("a{".to_owned()))
        );
        assert_eq!(
            syntax_error("a {\n x{\n }\n}"),
            (2, 2, SyntaxErrorKind::BeginWithoutSpace("x{".to_owned()))
        );

        assert_eq!(
            syntax_error("a {\n {\n }\n}"),
            (2, 2, SyntaxErrorKind::BlockOfNothing)
        );
        assert_eq!(
            syntax_error("a {\n}\n{\n}"),
            (3, 1, SyntaxErrorKind::OptionsNotFirst)
        );
        assert_eq!(
            syntax_error("a {\n} b {\n}"),
            (2, 3, SyntaxErrorKind::WordAfterBlock("b".to_owned()))
        );

        assert_eq!(
            syntax_error("&(r) {\n}"),
            (1, 1, SyntaxErrorKind::NamedRoute("r".to_owned()))
        );
        assert_eq!(
            syntax_error("() {\n}"),
            (1, 1, SyntaxErrorKind::SnippetName)
        );
        assert_eq!(
            syntax_error("(s) {\n}\n(s) {\n}"),
            (3, 1, SyntaxErrorKind::SnippetTwice("s".to_owned()))
        );

        assert_eq!(
            syntax_error("a\nx\n(s) {\n}"),
            (3, 1, SyntaxErrorKind::SiteWithoutBraces)
        );
        assert_eq!(
            syntax_error("a {\n import\n}"),
            (2, 2, SyntaxErrorKind::ImportOfNothing)
        );

        assert_eq!(
            syntax_error("a {\n import no\n}"),
            (
                2,
                9,
                SyntaxErrorKind::Import {
                    name: "no".to_owned(),
                    why: "not beside Caddyfile".to_owned()
                }
            )
        );

        assert_eq!(
            syntax_error("a import s {\n}"),
            (1, 3, SyntaxErrorKind::ImportOfAddresses)
        );
        assert_eq!(
            syntax_error("a {\n (s) {\n }\n}"),
            (2, 2, SyntaxErrorKind::SitesWithinSite)
        );
        assert_eq!(
            syntax_error("(s) {\n x {args[1]}\n}\na {\n import s 1\n}"),
            (
                2,
                4,
                SyntaxErrorKind::NoSuchArgument {
                    placeholder: "{args[1]}".to_owned(),
                    given: 1
                }
            )
        );
        assert_eq!(
            syntax_error("(s) {\n x {args[y]}\n}\na {\n import s 1\n}"),
            (2, 4, SyntaxErrorKind::BadArgument("{args[y]}".to_owned()))
        );
    }

    #[test]
    fn import_expansion_is_bounded() {
        assert_eq!(
            syntax_error("a {\n import itself\n}").2,
            SyntaxErrorKind::ImportsTooDeep(32)
        );
        assert_eq!(
            syntax_error("(s) {\n import s\n}\na {\n import s\n}").2,
            SyntaxErrorKind::ImportsTooDeep(32)
        );

        let mut twice = String::new();
        for n in 0..20 {
            twice += &format!("(s{}) {{\n import s{n}\n import s{n}\n}}\n", n + 1);
        }

        let text = format!("(s0) {{\n x\n}}\n{twice}a {{\n import s20\n}}");
        assert_eq!(
            syntax_error(&text).2,
            SyntaxErrorKind::TooManyWords(100_000)
        );
    }

    #[test]
    fn block_nesting_is_bounded() {
        let text = format!("a {{\n{}{}}}", "x {\n".repeat(40), "}\n".repeat(40));
        assert_eq!(syntax_error(&text).2, SyntaxErrorKind::BlocksTooDeep(32));
    }
}
