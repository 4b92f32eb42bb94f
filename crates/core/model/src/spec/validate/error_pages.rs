//! Error pages of a route.

use super::findings::Findings;
use super::rewrites;
use super::syntax::EDITS_MAX;
use crate::spec::ErrorPageSpec;

/// Checks that each page replaces only errors, and forms a valid response with a body. `EDITS_MAX`
/// limits the number of pages, and separately the headers of each page.
pub(super) fn check(key: &str, pages: &[ErrorPageSpec], findings: &mut Findings) {
    findings.count(key, pages.len(), 0..=EDITS_MAX);
    for (page, number) in pages.iter().zip(1..) {
        let key = |field: &str| format!("{key}[{number}].{field}");
        // Parsing has rejected any status below 200.
        if page
            .on
            .iter()
            .any(|pattern| (200..400).any(|status| pattern.matches(status)))
        {
            findings.add(
                key("on"),
                "a status below 400 is no error",
                "write it as in `404` or `5xx`",
            );
        }

        // HTTP allows no body with 1xx, 204, 205 and 304.
        if let Some(status @ (..200 | 204 | 205 | 304 | 600..)) = page.status {
            let remedy = "write 200 to 599, except 204, 205 and 304";
            findings.add(
                key("status"),
                format!("a page cannot have the status {status}"),
                remedy,
            );
        }

        if let Some(file) = &page.file {
            // This only requires an absolute path, and does not open the file.
            rewrites::check_root(&key("file"), file.as_ref(), findings);
            if !page.body.is_empty() {
                findings.add(
                    key("file"),
                    "the page has a `body` too",
                    "remove one of the two keys",
                );
            }
        }

        findings.count(&key("headers"), page.headers.len(), 0..=EDITS_MAX);
        if page
            .headers
            .values()
            .any(|value| value.contains(char::is_control))
        {
            findings.add(
                key("headers"),
                "a value has a control character",
                "write each value in one line",
            );
        }
    }
}
