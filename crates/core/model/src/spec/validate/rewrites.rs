//! Rewrites and static files.

use super::findings::Findings;
use crate::spec::{FilesSpec, RewriteAction, RewriteSpec, Template};
use std::path::Path;

/// Maximum number of rewrites in a list, of paths to try, and of index files.
const STEPS_MAX: usize = 16;
/// Maximum number of patterns in `hide`.
const HIDDEN_MAX: usize = 100;

/// Checks that each rewrite describes exactly one change, with valid arguments. A rewrite has no
/// `action` if its keys name no change or several, lack an argument, or include a stray one.
pub(super) fn check_rewrites(key: &str, rewrites: &[RewriteSpec], findings: &mut Findings) {
    findings.count(key, rewrites.len(), 0..=STEPS_MAX);
    for (index, rewrite) in rewrites.iter().enumerate() {
        let key = format!("{key}[{}]", index + 1);
        match rewrite.action() {
            None => findings.add(
                &key,
                "its keys do not describe exactly one change",
                "write `to`, `strip_prefix`, `strip_suffix`, `find` and `replace`, `regex` and \
                 `replace`, or `try_files` and `root`",
            ),
            Some(RewriteAction::To(to)) if to.parts().is_empty() => {
                findings.add(
                    format!("{key}.to"),
                    "it is empty",
                    "write the new path, as in `/v2{path}`",
                );
            }
            Some(RewriteAction::StripPrefix(prefix)) => {
                check_prefix(&format!("{key}.strip_prefix"), prefix, findings);
            }
            Some(RewriteAction::StripSuffix(text) | RewriteAction::Replace(text, _))
                if text.is_empty() =>
            {
                findings.add(
                    &key,
                    "the text to find is empty",
                    "write the text, or remove the rewrite",
                );
            }
            Some(RewriteAction::TryFiles(root, paths)) => {
                check_root(&format!("{key}.root"), root, findings);
                check_try_files(&format!("{key}.try_files"), paths, 1, findings);
            }
            // Templates and regular expressions were checked when they were parsed.
            Some(_) => {}
        }

        if let Some(limit) = rewrite.limit {
            findings.number(format!("{key}.limit"), limit.into(), 1..=65_535);
        }

        if rewrite
            .replace
            .as_ref()
            .is_some_and(|text| text.len() > 1_024)
        {
            findings.add(
                format!("{key}.replace"),
                "it is longer than 1024 bytes",
                "write a shorter text",
            );
        }
    }
}

pub(super) fn check_prefix(key: &str, prefix: &str, findings: &mut Findings) {
    let problem = if prefix.contains('*') {
        Err("a prefix has no `*`")
    } else {
        super::path_pattern(prefix)
    };
    if let Err(problem) = problem {
        findings.add(
            key,
            format!("`{}`: {problem}", prefix.escape_debug()),
            "write it as in `/api`",
        );
    }
}

pub(super) fn check_root(key: &str, root: &Path, findings: &mut Findings) {
    if !root.is_absolute() {
        let problem = format!(
            "`{}` is relative to each node process's working directory",
            root.display()
        );
        findings.add(key, problem, "write an absolute path");
    }
}

/// Checks the paths at which a file is searched.
pub(super) fn check_try_files(key: &str, paths: &[Template], min: usize, findings: &mut Findings) {
    findings.count(key, paths.len(), min..=STEPS_MAX);
    for path in paths.iter().map(ToString::to_string) {
        // These begin nginx's `=404`, `$uri` and `@name`, or a query without a path.
        if path.is_empty() || path.starts_with(['=', '$', '@', '?']) {
            findings.add(
                key,
                format!("`{}` is not a path", path.escape_debug()),
                "write paths as in `{path}`, `{path}/` or `/index.html`; a missing file gets a \
                 404 anyway",
            );
        }
    }
}

/// Checks a route's settings for static files. `try_files` may be empty, because the request's own
/// path is then served. Neither `index` nor `hide` may lead out of its directory.
pub(super) fn check_files(key: &str, files: &FilesSpec, findings: &mut Findings) {
    check_root(&format!("{key}.root"), &files.root, findings);
    check_try_files(&format!("{key}.try_files"), &files.try_files, 0, findings);
    findings.count(&format!("{key}.index"), files.index.len(), 0..=STEPS_MAX);
    findings.count(&format!("{key}.hide"), files.hide.len(), 0..=HIDDEN_MAX);

    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(['/', '\0']);
    for name in files.index.iter().filter(|name| !is_name(name)) {
        let problem = format!("`{}` is not the name of a file", name.escape_debug());
        findings.add(
            format!("{key}.index"),
            problem,
            "write it as in `index.html`",
        );
    }

    // A name in `hide` matches at any depth. A pattern with a leading slash matches from `root`.
    let is_path = |text: &str| {
        text.strip_prefix('/')
            .is_some_and(|path| path.split('/').all(is_name))
    };
    for pattern in files
        .hide
        .iter()
        .filter(|pattern| !is_name(pattern) && !is_path(pattern))
    {
        findings.add(
            format!("{key}.hide"),
            format!("`{}` is neither a name nor a path", pattern.escape_debug()),
            "write it as in `.git`, `*.map` or `/private`, without a trailing slash",
        );
    }
}
