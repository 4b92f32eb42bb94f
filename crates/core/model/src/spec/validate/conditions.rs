//! The match conditions of a route, which select the requests that the route serves.
//!
//! All conditions of one table must hold. A table may nest others: each table under `all` must hold
//! too, and no table under `not` may hold.

use super::findings::Findings;
use super::rewrites::{check_rewrites, check_root, check_try_files};
use super::syntax::{EDITS_MAX, check_hosts, is_http_name};
use crate::spec::MatchSpec;

/// Maximum nesting of `not` and `all`.
const DEPTH_MAX: usize = 8;

/// Checks a route's conditions. `EDITS_MAX` limits their number, as it limits header changes.
pub(super) fn check(key: &str, wanted: &MatchSpec, findings: &mut Findings) {
    let count = check_table(key, wanted, 0, findings);
    if count > EDITS_MAX {
        findings.add(
            key,
            format!("it has {count} conditions, at most {EDITS_MAX} are allowed"),
            "split the route",
        );
    }
}

/// Checks one table and those within it. `depth` is 0 for the outermost table. Returns the number
/// of their methods, headers, query parameters, paths and nested tables; other conditions do not
/// count.
fn check_table(key: &str, wanted: &MatchSpec, depth: usize, findings: &mut Findings) -> usize {
    // The proxy compares methods exactly, so `get` would not match `GET`.
    for method in wanted
        .methods
        .iter()
        .filter(|method| !is_http_name(method) || **method != method.to_ascii_uppercase())
    {
        findings.add(
            format!("{key}.methods"),
            format!("`{}` is not a method", method.escape_debug()),
            "write the method in upper case, as in `GET` or `POST`",
        );
    }

    let headers = wanted.headers.keys().map(|name| ("headers", name));
    let headers = headers.chain(
        wanted
            .header_regex
            .keys()
            .map(|name| ("header_regex", name)),
    );
    for (field, name) in headers.filter(|(_, name)| !is_http_name(name)) {
        findings.add(
            format!("{key}.{field}"),
            format!("`{}` is not the name of a header", name.escape_debug()),
            "write 1 to 64 letters, digits or `-`, as in `User-Agent`",
        );
    }

    for name in wanted
        .query
        .keys()
        .filter(|name| !(1..=64).contains(&name.len()))
    {
        findings.add(
            format!("{key}.query"),
            format!(
                "`{}` is not the name of a query parameter",
                name.escape_debug()
            ),
            "write 1 to 64 bytes, decoded",
        );
    }

    for port in &wanted.ports {
        findings.number(format!("{key}.ports"), (*port).into(), 1..=65_535);
    }
    check_hosts(&format!("{key}.hosts"), &wanted.hosts, findings);
    // These rewrites of the URL change only what this table's conditions see, and not the request.
    check_rewrites(
        &format!("{key}.after_rewrite"),
        &wanted.after_rewrite,
        findings,
    );

    if let Some(file) = &wanted.file {
        check_root(&format!("{key}.file.root"), &file.root, findings);
        check_try_files(
            &format!("{key}.file.try_files"),
            &file.try_files,
            1,
            findings,
        );
    }

    // `check` limits this sum over all tables. A nested table counts as one condition, plus its
    // own.
    let mut count = wanted.methods.len() + wanted.headers.len() + wanted.query.len();
    count += wanted.header_regex.len() + wanted.paths.len();
    for (field, tables) in [("not", &wanted.not), ("all", &wanted.all)] {
        for (index, table) in tables.iter().enumerate() {
            let key = format!("{key}.{field}[{}]", index + 1);
            if depth == DEPTH_MAX {
                findings.add(
                    key,
                    format!("it is nested more than {DEPTH_MAX} deep"),
                    "split the route",
                );
            } else if table.is_any() {
                // An empty table matches every request. Under `all` the table would have no effect,
                // and under `not` it would exclude every request.
                findings.add(
                    key,
                    "it has no condition",
                    "write one, as in `{ paths = [\"/api/*\"] }`",
                );
            } else {
                count += 1 + check_table(&key, table, depth + 1, findings);
            }
        }
    }

    count
}
