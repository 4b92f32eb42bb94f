//! Static files. This module selects the file, and `tower-http` answers ranges and conditional
//! requests.
//!
//! All disk access runs on the runtime's blocking threads.
//!
//! A file is *hidden* if a name in its path begins with a dot, or if the route's `hide` matches it.
//! It then counts as absent. A file is public if all users may read it, and it is none of the node's
//! own files, such as keys and configuration.

mod body;
mod lookup;

pub(crate) use body::FileBody;
pub(crate) use lookup::{FileLookups, real_paths};

use super::compress;
use crate::accept::admission::LogThrottle;
use crate::accept::read_ahead::READ_BYTES;
use crate::options::ProxyOptions;
use crate::route::match_input::MatchInput;
use crate::route::rewrite::encode_path;
use crate::runtime::memory::{Charge, MemoryAccount};
use body::FileSource;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use lookup::{Entry, find};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tower_http::services::ServeFile;
use tower_http::services::fs::ServeFileSystemResponseBody;
use twinsite_model::spec::{FileEncoding, FilesSpec, matches_wildcards, normalize_path};

/// The `files` of a route.
#[derive(Debug)]
pub(crate) struct FileServer {
    pub(crate) spec: FilesSpec,
    /// Limits the warnings about an unusable root and about denied files.
    log: LogThrottle,
}

pub(crate) struct FileRequest {
    server: Arc<FileServer>,
    options: Arc<ProxyOptions>,
    method: Method,
    headers: HeaderMap,
    /// The decoded and cleaned path, after all rewrites.
    path: String,
    /// The target as the client sent it.
    original: Uri,
    /// Size of each read from the file. A client that holds much memory gets a limit of its own.
    read_bytes: usize,
    /// Counts the buffers in advance, so that the next request of a burst sees them.
    _charge: Charge,
}

/// The file that answers a request.
struct Selection {
    /// The file on disk, which is a compressed copy if there is an `encoding`.
    file: Entry,
    encoding: Option<FileEncoding>,
    /// The uncompressed file's path below the root.
    name: String,
    is_index: bool,
}

impl FileServer {
    pub(crate) fn new(spec: &FilesSpec) -> Self {
        Self {
            spec: spec.clone(),
            log: LogThrottle::new(),
        }
    }

    pub(crate) fn request(
        self: &Arc<Self>,
        input: &MatchInput<'_>,
        options: &Arc<ProxyOptions>,
        memory: &Arc<MemoryAccount>,
    ) -> FileRequest {
        let read_bytes = memory.read_limit().unwrap_or(READ_BYTES);
        FileRequest {
            read_bytes,
            _charge: memory.charge(2 * read_bytes),
            server: Arc::clone(self),
            options: Arc::clone(options),
            method: input.method.clone(),
            headers: input.headers.clone(),
            path: input.normal_path().to_owned(),
            original: input.original.clone(),
        }
    }

    /// Whether a path is hidden, or is a compressed copy of a hidden file.
    fn hides(&self, path: &str) -> bool {
        has_dot_name(path)
            || self.has_hidden_name(path)
            || without_encoding(path).is_some_and(|path| self.has_hidden_name(path))
    }

    /// Whether a pattern matches a name in the path, or its beginning.
    fn has_hidden_name(&self, path: &str) -> bool {
        let names = || path.split('/').filter(|name| !name.is_empty());
        self.spec
            .hide
            .iter()
            .any(|pattern| match pattern.strip_prefix('/') {
                None => names().any(|name| matches_wildcards(pattern, name)),
                Some(parts) => {
                    let mut names = names();
                    parts.split('/').all(|part| {
                        names
                            .next()
                            .is_some_and(|name| matches_wildcards(part, name))
                    })
                }
            })
    }

    /// Selects the file for a path: the file itself or a directory's index, or the best compressed
    /// copy of it that the client accepts. It blocks.
    ///
    /// `private` has the node's own paths, which are never served.
    fn select(
        &self,
        path: &str,
        headers: &HeaderMap,
        private: &[PathBuf],
    ) -> io::Result<Selection> {
        let root = self.spec.root.canonicalize().inspect_err(|error| {
            if self.log.should_log() {
                let root = self.spec.root.display();
                tracing::warn!(
                    %root,
                    %error,
                    "root of static files unusable; check that the node's user and unit can read it"
                );
            }
        })?;

        let find_public = |path: &str| find(&root, path)?.unless_private(private);
        let real_path = |entry: &Entry| {
            let below_root = entry.path.strip_prefix(&root).unwrap_or(&entry.path);
            below_root.to_string_lossy().into_owned()
        };
        let find_visible = |path: &str| {
            if self.hides(path) {
                return Err(io::ErrorKind::NotFound.into());
            }

            let entry = find_public(path).inspect_err(|error| {
                if error.kind() == io::ErrorKind::PermissionDenied && self.log.should_log() {
                    let root = root.display();
                    tracing::warn!(
                        %root,
                        ?path,
                        "static file denied; if it is public, let all users read it and enter \
                         its directories (chmod -R a+rX)"
                    );
                }
            })?;

            // A link must not lead to a hidden file.
            if self.hides(&real_path(&entry)) {
                Err(io::Error::from(io::ErrorKind::NotFound))
            } else {
                Ok(entry)
            }
        };

        let find_file = |path: &str| find_visible(path).ok().filter(|entry| !entry.is_directory);
        let entry = find_visible(path)?;
        let is_index = entry.is_directory;
        let (name, file) = if is_index {
            let mut names = self
                .spec
                .index
                .iter()
                .map(|index| format!("{path}/{index}"));
            names
                .find_map(|name| find_file(&name).map(|file| (name, file)))
                .ok_or(io::ErrorKind::NotFound)?
        } else {
            (path.to_owned(), entry)
        };

        // `hide` is not applied to copies. A pattern such as `*.gz` stops direct requests for them,
        // but they may still be sent for their visible original.
        let find_copy = |encoding| {
            find_public(&format!("{name}.{}", names_of(encoding).1))
                .ok()
                .filter(|it| !it.is_directory && !has_dot_name(&real_path(it)))
        };

        let accepted = compress::ranked(headers, &self.spec.precompressed, |encoding| {
            names_of(encoding).0
        });
        let mut copies = accepted
            .into_iter()
            .filter_map(|encoding| Some((find_copy(encoding)?, Some(encoding))));
        let (file, encoding) = copies.next().unwrap_or((file, None));
        Ok(Selection {
            file,
            encoding,
            name,
            is_index,
        })
    }
}

/// Whether a name in a path below the root begins with a dot, as `.env` and `.git` do. The root's
/// own `.well-known` is public (RFC 8615).
fn has_dot_name(path: &str) -> bool {
    let mut names = path.split('/').filter(|name| !name.is_empty()).peekable();
    names.next_if_eq(&".well-known");
    names.any(|name| name.starts_with('.'))
}

/// Returns the path of the file of which this one may be a compressed copy.
pub(crate) fn without_encoding(path: &str) -> Option<&str> {
    [".br", ".zst", ".gz"]
        .into_iter()
        .find_map(|ending| path.strip_suffix(ending))
}

/// Returns the content coding and the file extension of an encoding.
const fn names_of(encoding: FileEncoding) -> (&'static str, &'static str) {
    match encoding {
        FileEncoding::Br => ("br", "br"),
        FileEncoding::Zstd => ("zstd", "zst"),
        FileEncoding::Gzip => ("gzip", "gz"),
    }
}

impl FileRequest {
    /// Selects and opens the file, and returns the response. The body is `None` if there is nothing
    /// to send, as for `HEAD` or a redirect. [`error_status`] gives the status for an error.
    pub(crate) async fn answer(self) -> io::Result<Response<Option<FileBody>>> {
        // The blocking thread must own the request, and returns it as `this`.
        let select = move || {
            self.server
                .select(&self.path, &self.headers, &self.options.private_paths)
                .map(|selection| (self, selection))
        };
        let (this, selection) = tokio::task::spawn_blocking(select).await??;

        // The method is checked after the lookup, so a missing file gets 404 with any method.
        if !matches!(this.method, Method::GET | Method::HEAD) {
            return Ok(without_body(
                StatusCode::METHOD_NOT_ALLOWED,
                header::ALLOW,
                HeaderValue::from_static("GET, HEAD"),
            ));
        }

        if let Some(location) = this.canonical_location(selection.is_index) {
            return Ok(without_body(
                StatusCode::PERMANENT_REDIRECT,
                header::LOCATION,
                location,
            ));
        }

        let (mut head, body) = this.open(&selection.file).await?.into_parts();

        // The media type is that of the original, also if a compressed copy is sent.
        if head.status.is_success() {
            head.headers
                .insert(header::CONTENT_TYPE, content_type(&selection.name));
            if let Some(encoding) = selection.encoding {
                head.headers.insert(
                    header::CONTENT_ENCODING,
                    HeaderValue::from_static(names_of(encoding).0),
                );
            }
        }

        if head.status == StatusCode::NOT_MODIFIED && head.headers.contains_key(header::ETAG) {
            // A 304 with an entity tag needs no other validator (RFC 9110 section 15.4.5).
            head.headers.remove(header::LAST_MODIFIED);
        }

        // The uncompressed form needs `Vary` too, so that a cache does not mix up the forms.
        if !this.server.spec.precompressed.is_empty() {
            head.headers
                .insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        }

        // `open` returns a body whenever the length is known, even for `HEAD`.
        let body = if this.method == Method::GET {
            body
        } else {
            None
        };
        Ok(Response::from_parts(head, body))
    }

    /// Opens the file. `tower-http` panics at a time that no HTTP date can express, so such a file
    /// is sent whole.
    async fn open(&self, file: &Entry) -> io::Result<Response<Option<FileBody>>> {
        if !file.has_http_date {
            let body = FileBody::whole(&file.path).await?;
            return Ok(
                without_body(StatusCode::OK, header::CONTENT_LENGTH, body.left.into())
                    .map(|_| Some(body)),
            );
        }

        let response = self.open_range(file).await?;
        let length = response
            .headers()
            .get(header::CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.parse().ok());
        Ok(response.map(|source| {
            length.map(|left| FileBody {
                source: FileSource::Selected(source),
                left,
                read_bytes: self.read_bytes,
            })
        }))
    }

    /// Returns the redirect that adds the slash to a directory, or removes it from a file, so that
    /// relative links work. A rewrite to another name gets none.
    fn canonical_location(&self, is_index: bool) -> Option<HeaderValue> {
        let original = normalize_path(self.original.path());
        let bare = original.trim_end_matches('/');
        let own = self.path.trim_end_matches('/');
        let is_canonical = original.ends_with('/') == is_index || bare.is_empty();
        let is_renamed = bare.rsplit('/').next() != own.rsplit('/').next();
        if is_canonical || is_renamed {
            return None;
        }

        // The path is cleaned and encoded again, because browsers take `//a` and `/\a` for another
        // host.
        let query = self
            .original
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        HeaderValue::try_from(format!(
            "{}{}{query}",
            encode_path(bare),
            if is_index { "/" } else { "" }
        ))
        .ok()
    }

    /// Lets `tower-http` answer the request with the whole file, one range, or a status such as
    /// 304. A request for several ranges gets the whole file.
    ///
    /// `tower-http` ignores `If-Range`. So after an outdated range, the whole file is requested
    /// instead (RFC 9110 section 13.1.5).
    async fn open_range(&self, file: &Entry) -> io::Result<Response<ServeFileSystemResponseBody>> {
        let mut service = ServeFile::new(&file.path)
            .with_buf_chunk_size(self.read_bytes)
            .ignore_multi_range_requests(true);
        let mut request = Request::new(());
        *request.method_mut() = self.method.clone();
        *request.headers_mut() = self.headers.clone();

        // A range in an unknown unit is ignored (RFC 9110 section 14.2), as is any of an empty
        // file.
        let range = self
            .headers
            .get(header::RANGE)
            .and_then(|range| range.to_str().ok()?.strip_prefix("bytes="));
        match range {
            Some(range) if file.length > 0 => {
                // A suffix that is longer than the file selects all of it (RFC 9110 section
                // 14.1.2).
                if let Some(suffix) = range.strip_prefix('-')
                    && let Ok(suffix_length) = suffix.parse::<u64>()
                    && suffix_length > file.length
                {
                    request
                        .headers_mut()
                        .insert(header::RANGE, HeaderValue::from_static("bytes=0-"));
                }
            }
            _ => drop(request.headers_mut().remove(header::RANGE)),
        }

        // `If-Range` names the version of which the client has a part. Only the response shows the
        // current version, so the comparison follows the call.
        let response = service.try_call(request.clone()).await?;
        let is_current = |validator| {
            [header::ETAG, header::LAST_MODIFIED]
                .iter()
                .any(|name| response.headers().get(name) == Some(validator))
        };
        let is_whole_or_current = !response.headers().contains_key(header::CONTENT_RANGE)
            || self.headers.get(header::IF_RANGE).is_none_or(is_current);
        if is_whole_or_current {
            return Ok(response);
        }

        drop(response);
        request.headers_mut().remove(header::RANGE);
        service.try_call(request).await
    }
}

/// Opens an error page by the rules for static files. Its directory is the root.
pub(crate) async fn open_page(path: PathBuf, options: Arc<ProxyOptions>) -> io::Result<FileBody> {
    let look = move || {
        let (root, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or(io::ErrorKind::NotFound)?;
        find(&root.canonicalize()?, &name.to_string_lossy())?.unless_private(&options.private_paths)
    };
    let entry = tokio::task::spawn_blocking(look).await??;
    if entry.is_directory {
        Err(io::ErrorKind::IsADirectory.into())
    } else {
        FileBody::whole(&entry.path).await
    }
}

fn without_body(
    status: StatusCode,
    name: header::HeaderName,
    value: HeaderValue,
) -> Response<Option<FileBody>> {
    let mut response = Response::new(None);
    *response.status_mut() = status;
    response.headers_mut().insert(name, value);
    response
}

/// Returns the media type for a file's extension. Text is taken for UTF-8.
pub(crate) fn content_type(name: &str) -> HeaderValue {
    let kind = mime_guess::from_path(name)
        .first_raw()
        .unwrap_or("application/octet-stream");
    if kind.starts_with("text/")
        && let Ok(with_charset) = HeaderValue::try_from(format!("{kind}; charset=utf-8"))
    {
        return with_charset;
    }

    HeaderValue::from_static(kind)
}

/// Returns the status for an error of the file system.
pub(crate) fn error_status(error: &io::Error) -> StatusCode {
    use io::ErrorKind::{
        InvalidFilename, InvalidInput, NotADirectory, NotFound, PermissionDenied, TimedOut,
    };

    match error.kind() {
        NotFound | NotADirectory | InvalidFilename => StatusCode::NOT_FOUND,
        InvalidInput => StatusCode::BAD_REQUEST,
        PermissionDenied => StatusCode::FORBIDDEN,
        TimedOut => StatusCode::GATEWAY_TIMEOUT,
        _ if rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::LOOP) => {
            StatusCode::NOT_FOUND
        }
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
