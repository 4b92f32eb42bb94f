//! Static files: `root`, `file_server`, `try_files` and the matcher `file`.

use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::values::{line, template};
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use std::path::{Path, PathBuf};
use twinsite_model::spec::{FileCondition, FileEncoding, FilesSpec, Template};

/// The settings of one `file_server`.
#[derive(Debug)]
pub(crate) struct FileServer {
    /// Its `root` is empty if that of the site applies.
    spec: FilesSpec,
    /// Absolute paths to hide.
    hidden_paths: Vec<PathBuf>,
    passes_through: bool,
}

/// Parses the directory of `root`.
pub(crate) fn root(word: &Word, notes: &mut Diagnostics) -> Option<PathBuf> {
    template::literal(word, notes)?;
    line::absolute_path(word, notes)
}

impl FileServer {
    /// `file_server [<matcher>] { ... }`.
    pub(crate) fn read(
        directive: &Directive,
        arguments: &[Word],
        notes: &mut Diagnostics,
    ) -> Option<Self> {
        let mut spec = FilesSpec::new(PathBuf::new());
        spec.index.push("index.txt".to_owned());

        // Caddy hides its own configuration.
        spec.hide.push("Caddyfile".to_owned());
        let mut server = Self {
            spec,
            hidden_paths: Vec::new(),
            passes_through: false,
        };
        let errors = notes.errors.len();
        if let Some(word) = arguments.first() {
            unknown_option(word, notes);
        }
        for one in directive.block.iter().flatten() {
            server.line(one, notes);
        }

        if server.passes_through && server.spec.hide.len() + server.hidden_paths.len() > 1 {
            let what = "with `pass_thru`, Caddy passes on a request for a hidden file; twinsite \
                 responds with 404";
            notes.warn(
                &directive.name.place,
                what,
                "exclude such paths with a `not path` matcher if the next handler serves them",
            );
        }

        notes.note(
            &directive.name.place,
            "twinsite hides names that begin with a dot, except `/.well-known`; Caddy serves them",
            "keep this, unless the site publishes such a file",
        );

        (notes.errors.len() == errors).then_some(server)
    }

    fn line(&mut self, one: &Directive, notes: &mut Diagnostics) -> Option<()> {
        match one.name.text.as_str() {
            "root" => self.spec.root = root(line::one(one, "root /DIRECTORY", notes)?, notes)?,
            "index" => {
                let names = line::some(one, "index NAME ...", notes)?;
                self.spec.index = names
                    .iter()
                    .map(|name| template::literal(name, notes))
                    .collect::<Option<_>>()?;
            }
            "hide" => {
                for word in line::some(one, "hide NAME ...", notes)? {
                    self.hide(word, notes);
                }
            }
            "precompressed" if one.arguments.is_empty() => {
                self.spec.precompressed =
                    vec![FileEncoding::Br, FileEncoding::Zstd, FileEncoding::Gzip];
            }
            "precompressed" => {
                for word in &one.arguments {
                    self.spec.precompressed.push(match word.text.as_str() {
                        "br" => FileEncoding::Br,
                        "zstd" => FileEncoding::Zstd,
                        "gzip" => FileEncoding::Gzip,
                        _ => {
                            return line::unknown(
                                "encoding",
                                word,
                                "use `br`, `zstd` and `gzip`",
                                notes,
                            );
                        }
                    });
                }
            }
            "pass_thru" => {
                line::no_arguments(one, notes)?;
                self.passes_through = true;
            }
            _ => unknown_option(&one.name, notes),
        }
        Some(())
    }

    fn hide(&mut self, word: &Word, notes: &mut Diagnostics) -> Option<()> {
        let pattern = template::literal(word, notes)?;
        if pattern.contains(['?', '[', '\\']) {
            let what = format!("`{}`: `*` is the only wildcard", shown(&pattern));
            return notes.error(&word.place, what, "list the names, or use `*`");
        }
        if pattern.contains('/') {
            self.hidden_paths.push(line::absolute_path(word, notes)?);
        } else if !self.spec.hide.contains(&pattern) {
            self.spec.hide.push(pattern);
        }
        Some(())
    }

    /// Returns the condition under which it responds, if it passes other requests on.
    pub(crate) fn condition(&self) -> Option<FileCondition> {
        let indexes = self
            .spec
            .index
            .iter()
            .map(|name| format!("{{path}}/{name}"));
        let paths = std::iter::once("{path}".to_owned()).chain(indexes);
        let try_files = paths.filter_map(|path| path.parse().ok()).collect();
        self.passes_through.then(|| FileCondition {
            root: self.spec.root.clone(),
            try_files,
        })
    }

    /// Returns the settings of a route; `None` if neither this directive nor the site has a root.
    pub(crate) fn spec(&self, site_root: Option<&Path>) -> Option<FilesSpec> {
        let mut spec = self.spec.clone();
        inherit_root(&mut spec.root, site_root)?;
        for path in &self.hidden_paths {
            let mut hidden = path.iter().map(|name| name.to_string_lossy());
            let is_within = spec.root.iter().all(|name| {
                hidden.next().is_none_or(|pattern| {
                    twinsite_model::spec::matches_wildcards(&pattern, &name.to_string_lossy())
                })
            });
            let below = hidden.collect::<Vec<_>>().join("/");
            if is_within {
                spec.hide.push(if below.is_empty() {
                    "*".to_owned()
                } else {
                    format!("/{below}")
                });
            }
        }
        Some(spec)
    }
}

/// Replaces an empty root by that of the site; `None` if the site has none either.
pub(crate) fn inherit_root(root: &mut PathBuf, site_root: Option<&Path>) -> Option<()> {
    if root.as_os_str().is_empty() {
        site_root?.clone_into(root);
    }
    Some(())
}

fn unknown_option(word: &Word, notes: &mut Diagnostics) {
    let remedy = if word.text == "browse" {
        "remove it, and put an `index.html` into each directory that needs a list"
    } else {
        "remove it; the supported options are root, index, hide, precompressed and pass_thru"
    };
    line::unknown::<()>("option", word, remedy, notes);
}

/// Parses the arguments and the block of `try_files`, or of the matcher `file`.
pub(crate) fn condition(
    paths: &[Word],
    block: &[Directive],
    notes: &mut Diagnostics,
) -> Option<FileCondition> {
    let mut condition = FileCondition {
        root: PathBuf::new(),
        try_files: Vec::new(),
    };

    let mut paths: Vec<&Word> = paths.iter().collect();
    for one in block {
        match one.name.text.as_str() {
            "root" => condition.root = root(line::one(one, "root /DIRECTORY", notes)?, notes)?,
            "try_files" => paths.extend(line::some(one, "try_files PATH ...", notes)?),
            "policy" | "try_policy" => {
                let policy = line::one(one, &format!("{} first_exist", one.name.text), notes)?;
                if policy.text != "first_exist" {
                    return line::unknown(
                        "policy",
                        policy,
                        "remove it: the first file that exists is taken",
                        notes,
                    );
                }
            }
            _ => {
                return line::unknown(
                    "option",
                    &one.name,
                    "remove it; only `root` and `try_files` are supported",
                    notes,
                );
            }
        }
    }

    for word in paths {
        if word.text.contains(['*', '[']) || word.text.starts_with('=') {
            let what = format!("`{}` is not the path of one file", shown(&word.text));
            return notes.error(
                &word.place,
                what,
                "list the paths; a status such as `=404` may end the directive `try_files`",
            );
        }
        condition.try_files.push(template::read(word, notes)?);
    }

    if condition.try_files.is_empty() {
        condition.try_files.extend("{path}".parse::<Template>());
    }
    Some(condition)
}

/// Records that a directive needs files, and has no directory.
pub(crate) fn missing_root<T>(place: &SourceLocation, notes: &mut Diagnostics) -> Option<T> {
    let what = "no `root` applies here, so Caddy uses its working directory";
    notes.error(place, what, "write `root * /DIRECTORY` in the site")
}
