//! Tests of the links in all pages, and of the paths of the manual in other files.

use crate::folders::root;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns all files below a folder, without those of builds and installed packages.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let own = entries.filter(|path| {
        !["target", ".git", "node_modules"]
            .iter()
            .any(|name| path.ends_with(name))
    });

    own.flat_map(|path| {
        if path.is_dir() {
            files(&path)
        } else {
            vec![path]
        }
    })
    .collect()
}

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns a page without its blocks of code.
fn prose(page: &Path) -> String {
    fs::read_to_string(page)
        .unwrap()
        .split("```")
        .step_by(2)
        .collect()
}

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading
        .trim_start_matches('#')
        .trim()
        .chars()
        .filter(|it| it.is_alphanumeric() || " -_".contains(*it));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Returns the targets of a page's links within the project.
fn links(page: &Path) -> Vec<String> {
    let text = prose(page);
    let targets = text
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next());
    targets
        .filter(|target| !target.contains("://"))
        .map(str::to_owned)
        .collect()
}

/// Whether a link in a file leads to a file, and to a heading there.
fn exists(from: &Path, link: &str) -> bool {
    let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        from.to_owned()
    } else {
        from.with_file_name(file)
    };
    let has_heading = || {
        prose(&target)
            .lines()
            .any(|line| line.starts_with('#') && anchor(line) == wanted)
    };
    target.exists() && (wanted.is_empty() || has_heading())
}

#[test]
fn every_link_and_anchor_exists() {
    let readme = root().join("README.md");
    assert!(!exists(&readme, "#no-such-heading") && !exists(&readme, "docs/no-such-page.md"));
    let pages = files(&root()).into_iter().filter(|path| is_page(path));
    let all: Vec<_> = pages
        .flat_map(|page| {
            links(&page)
                .into_iter()
                .map(move |link| (page.clone(), link))
        })
        .collect();

    let broken: Vec<_> = all
        .iter()
        .filter(|(page, link)| !exists(page, link))
        .collect();
    assert!(
        all.len() > 300 && broken.is_empty(),
        "{} links: {broken:#?}",
        all.len()
    );
}

/// Messages, alerts and comments name pages by their path from the project's root.
#[test]
fn every_page_that_another_file_names_exists() {
    let readme = root().join("README.md");
    let mut count = 0;
    for file in files(&root())
        .into_iter()
        .filter(|file| !file.ends_with("xtask/src/links.rs"))
    {
        let text = fs::read_to_string(&file).unwrap_or_default();
        let words = text.split(|it: char| !it.is_alphanumeric() && !"/.#-".contains(it));
        for path in words.filter(|word| word.starts_with("docs/") && word.contains(".md")) {
            assert!(
                exists(&readme, path.trim_end_matches('.')),
                "{}: {path}",
                file.display()
            );
            count += 1;
        }
    }
    assert!(count > 50, "{count} paths");
}

#[test]
fn the_index_lists_every_page() {
    let index = root().join("docs/README.md");
    let listed: Vec<_> = links(&index)
        .iter()
        .map(|link| index.with_file_name(link))
        .collect();
    for page in files(&root().join("docs"))
        .into_iter()
        .filter(|path| is_page(path) && *path != index)
    {
        assert!(
            listed.iter().any(|link| page.starts_with(link)),
            "{} is not in the index",
            page.display()
        );
    }
}
