//! The differences that the comparison allows.

use super::client::Case;
use super::fixture::Fields;

/// One field in which the two proxies differ for a request.
pub(super) struct Mismatch<'a> {
    pub(super) case: Case<'a>,
    pub(super) field: &'a str,
    pub(super) caddy: &'a Fields,
    pub(super) twinsite: &'a Fields,
}

/// An allowed difference.
pub(super) struct Difference {
    /// The first column of its row in `docs/guides/migration.md`.
    pub(super) name: &'static str,
    pub(super) covers: fn(&Mismatch<'_>) -> bool,
}

impl Mismatch<'_> {
    /// Returns Caddy's value of a field, and that of twinsite.
    fn values_of(&self, field: &str) -> (Option<&str>, Option<&str>) {
        (
            self.caddy.get(field).map(String::as_str),
            self.twinsite.get(field).map(String::as_str),
        )
    }

    /// Whether the differing field has this name and these values.
    fn is(&self, field: &str, caddy: Option<&str>, twinsite: Option<&str>) -> bool {
        self.field == field && self.values_of(field) == (caddy, twinsite)
    }

    fn has_statuses(&self, caddy: &str, twinsite: &str) -> bool {
        self.values_of("status") == (Some(caddy), Some(twinsite))
    }

    /// Whether only twinsite has the field.
    fn is_added(&self) -> bool {
        !self.caddy.contains_key(self.field)
    }

    fn is_of_request(&self, part: &str) -> bool {
        self.case.0.contains(part)
    }

    /// Whether twinsite has sent this request line to the upstream.
    fn has_sent(&self, target: &str) -> bool {
        self.field == "upstream request"
            && self.twinsite.get(self.field) == Some(&format!("GET {target} HTTP/1.1"))
    }
}

pub(super) const DIFFERENCES: &[Difference] = &[
    // twinsite does not advertise itself.
    Difference {
        name: "`Server`",
        covers: |it| it.is("server", Some("Caddy"), None),
    },
    // RFC 9110 section 7.6.3 requires `Via`, and applications that know nginx expect the other two.
    Difference {
        name: "headers for upstreams",
        covers: |it| {
            it.is_added()
                && matches!(
                    it.field,
                    "upstream via" | "upstream x-real-ip" | "upstream x-forwarded-port"
                )
        },
    },
    // twinsite does not decompress, so it forwards only the client's own preferences.
    Difference {
        name: "a request without `Accept-Encoding`",
        covers: |it| it.is("upstream accept-encoding", Some("gzip"), None),
    },
    // The value is opaque.
    Difference {
        name: "`ETag` of a file",
        covers: |it| {
            it.field == "etag"
                && (it.caddy.contains_key("etag") && it.twinsite.contains_key("etag")
                    || it.has_statuses("412", "412"))
        },
    },
    // A cache must not give the uncompressed form to all clients (RFC 9110 section 12.5.5).
    Difference {
        name: "`Vary`",
        covers: |it| it.is("vary", None, Some("accept-encoding")),
    },
    // `HEAD` should give the headers of `GET` (RFC 9110 section 9.3.2).
    Difference {
        name: "`HEAD` for a precompressed file",
        covers: |it| {
            it.field == "content-length"
                && it.is_added()
                && it.is_of_request("HEAD")
                && it.caddy.contains_key("content-encoding")
        },
    },
    // Without a type, a browser may take an uploaded file for HTML.
    Difference {
        name: "a file of unknown type",
        covers: |it| it.is("content-type", None, Some("application/octet-stream")),
    },
    // The body may hold values from the request.
    Difference {
        name: "`respond` with a body",
        covers: |it| it.is("x-content-type-options", None, Some("nosniff")),
    },
    // The status is sufficient, and the texts are those of Go's library.
    Difference {
        name: "308, 412 and 416 for a file",
        covers: |it| {
            let is_of_body = matches!(
                it.field,
                "body"
                    | "content-length"
                    | "content-type"
                    | "x-content-type-options"
                    | "accept-ranges"
                    | "last-modified"
            );
            is_of_body
                && ["308", "412", "416"]
                    .iter()
                    .any(|status| it.has_statuses(status, status))
                && it.twinsite["body"].is_empty()
        },
    },
    // The query may name the room.
    Difference {
        name: "the redirect for a directory",
        covers: |it| it.is("location", Some("/docs/"), Some("/docs/?download=1")),
    },
    // A 200 would mean that its data was accepted.
    Difference {
        name: "`POST` to a file",
        covers: |it| it.is_of_request("POST") && it.has_statuses("200", "405"),
    },
    // RFC 9110 section 14.2 allows it, and many small ranges are a cheap attack.
    Difference {
        name: "several ranges",
        covers: |it| it.is_of_request("bytes=0-1,") && it.has_statuses("206", "200"),
    },
    // A node must not serve its own keys through a link.
    Difference {
        name: "a link that leads out of `root`",
        covers: |it| {
            it.is_of_request("/out.txt")
                && it.caddy["body"] == "outside"
                && it.twinsite["body"] != "outside"
        },
    },
    // The client is at fault, and the upstream need not see the request.
    Difference {
        name: "a body above `max_size`",
        covers: |it| it.has_statuses("502", "413") && !it.twinsite.contains_key("upstream request"),
    },
    // A route has one set of edits for all its responses.
    Difference {
        name: "deferred headers on an error",
        covers: |it| it.is("x-robots-tag", None, Some("noindex")) && it.has_statuses("404", "404"),
    },
    // Validators and ranges describe the requested resource, which the page is not.
    Difference {
        name: "an error page from a file",
        covers: |it| {
            matches!(it.field, "accept-ranges" | "etag" | "last-modified")
                && !it.twinsite.contains_key(it.field)
                && (it.has_statuses("404", "404") || it.has_statuses("502", "502"))
        },
    },
    // A site's lifetimes are meant for its content.
    Difference {
        name: "`Cache-Control` of an error",
        covers: |it| {
            it.field == "cache-control"
                && it.values_of(it.field).1 == Some("no-store")
                && it.twinsite["status"].starts_with(['4', '5'])
        },
    },
    // Such files hold secrets, and are rarely meant to be public.
    Difference {
        name: "a file or folder whose name begins with a dot",
        covers: |it| it.is_of_request("/.git/") && it.has_statuses("200", "404"),
    },
    // The upstream is usually back, or replaced, within seconds.
    Difference {
        name: "an unreachable upstream",
        covers: |it| it.is("retry-after", None, Some("1")) && it.has_statuses("502", "502"),
    },
    // An empty 200 hides a mistake.
    Difference {
        name: "a host without a site",
        covers: |it| {
            it.is_of_request("Host: example.net")
                && it.has_statuses("200", "404")
                && it.caddy["body"].is_empty()
        },
    },
    // Every node must be able to read the cookie, and a login must reach the instance of its room.
    Difference {
        name: "cookies",
        covers: |it| {
            it.field == "set-cookie"
                && match it.values_of(it.field) {
                    (Some(caddy), Some(twinsite)) => {
                        caddy.starts_with("lb=") && twinsite.starts_with("twinsite-upstream=")
                    }
                    (None, Some(twinsite)) => {
                        it.is_of_request("roomId=") && twinsite.starts_with("twinsite-websocket=")
                    }
                    _ => false,
                }
        },
    },
    // A decoded path can hold bytes that no header can.
    Difference {
        name: "`{path}`",
        covers: |it| {
            it.field == "upstream x-request-path"
                && it.is_of_request("%")
                && it
                    .twinsite
                    .get(it.field)
                    .is_some_and(|path| it.is_of_request(path))
        },
    },
    // An empty value removes the header, so that the sender's own value does not pass.
    Difference {
        name: "a header whose value is empty",
        covers: |it| it.is("access-control-allow-origin", Some(""), None),
    },
    // Decoding would change the path's meaning.
    Difference {
        name: "`%2F` and `%3F` in a rewritten path",
        covers: |it| it.has_sent("/boards/a%2Fb") || it.has_sent("/tiles/v2/a%3Fb"),
    },
    // The route and the upstream could read such a path differently.
    Difference {
        name: "a `.` or `..` segment in a path",
        covers: |it| {
            ["/./", "/../", "/%2e%2e/"]
                .iter()
                .any(|segment| it.is_of_request(segment))
                && it.twinsite["status"] == "400"
                && !it.twinsite.contains_key("upstream request")
        },
    },
    // Many upstreams ignore a final slash, and would serve the closed page.
    Difference {
        name: "a closed path with or without its final slash",
        covers: |it| {
            let closed = [
                ("GET /metrics/", "404"),
                ("GET /private", "401"),
                ("GET /admin", "403"),
            ];
            closed
                .iter()
                .any(|(request, status)| it.case.0 == *request && it.has_statuses("200", status))
        },
    },
    // Each step gives a valid target.
    Difference {
        name: "a path that is stripped entirely",
        covers: |it| it.case.0 == "GET /maps" && it.has_sent("/tiles/v2/"),
    },
];
