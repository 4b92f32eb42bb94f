//! The conditions and changes that a request has met on its way through a site's directives.

use super::condition::{Condition, Intersection};
use super::diagnostics::Diagnostics;
use super::directive::Change;
use super::directives::error_pages::ErrorPages;
use super::directives::files::{inherit_root, missing_root};
use super::directives::headers::HeaderChanges;
use super::directives::rewrite;
use crate::location::SourceLocation;
use std::borrow::Cow;
use std::path::Path;
use twinsite_model::spec::{BasicAuthSpec, Compression, RewriteSpec};

/// The conditions and changes collected along one branch.
#[derive(Clone, Default)]
pub(super) struct Branch<'a> {
    /// The condition on the client's request, before any rewrite.
    pub(super) condition: Condition,
    /// Name for the route if its path gives none.
    pub(super) name: &'a str,
    pub(super) answer: Vec<Cow<'a, HeaderChanges>>,
    pub(super) request: Vec<Cow<'a, HeaderChanges>>,
    pub(super) compress: &'a [Compression],
    pub(super) rewrites: Vec<RewriteSpec>,
    pub(super) root: Option<&'a Path>,
    pub(super) body_bytes_max: Option<u64>,
    pub(super) basic_auth: Option<&'a BasicAuthSpec>,
    pub(super) error_pages: Vec<&'a ErrorPages>,
    /// Number of changes that have a matcher of their own.
    pub(super) conditional: usize,
    /// Number of blocks that have a matcher of their own.
    pub(super) entered: usize,
}

impl<'a> Branch<'a> {
    /// Adds the change of the directive at `place`.
    pub(super) fn apply(
        &mut self,
        change: &'a Change,
        place: &SourceLocation,
        notes: &mut Diagnostics,
    ) {
        match change {
            Change::Answer(changes) => self.answer.push(Cow::Borrowed(changes)),
            Change::Request(changes) => self.request.push(Cow::Borrowed(changes)),
            Change::Encode(ways) => self.compress = ways,
            Change::ErrorPages(pages) => self.error_pages.push(pages),
            Change::BasicAuth(auth) => {
                if self
                    .basic_auth
                    .replace(auth)
                    .is_some_and(|earlier| earlier.users != auth.users)
                {
                    let what = "another `basic_auth` with other users applies to the same requests";
                    notes.error::<()>(place, what, "put each into a `handle` block of its own");
                }
            }
            Change::Root(root) => self.root = Some(root),
            Change::BodyLimit(max) => {
                self.body_bytes_max = Some(self.body_bytes_max.unwrap_or(*max).min(*max));
            }
            Change::Rewrite(rewrite) => {
                let mut rewrite = RewriteSpec::clone(rewrite);
                if rewrite
                    .root
                    .as_mut()
                    .is_some_and(|root| inherit_root(root, self.root).is_none())
                {
                    missing_root::<()>(place, notes);
                }

                for changes in self.answer.iter_mut().chain(&mut self.request) {
                    changes
                        .to_mut()
                        .precede(&rewrite, self.rewrites.is_empty(), notes);
                }
                self.rewrites.push(rewrite);
            }
        }
    }

    /// Returns the part of this branch in which a matcher's condition holds; `None` after an error.
    pub(super) fn meet(
        &self,
        wanted: &Condition,
        place: &SourceLocation,
        notes: &mut Diagnostics,
    ) -> Option<Intersection> {
        let mut wanted = wanted.clone();
        wanted
            .inherit_root(self.root)
            .or_else(|| missing_root(place, notes))?;
        let Some(wanted) = rewrite::before_rewrites(wanted, &self.rewrites, &self.condition.paths)
        else {
            let what = "a path with `//`, `/./` or `/../` cannot be matched after a rewrite";
            return notes.error(place, what, "write the path in its plain form");
        };

        Some(match wanted {
            None => Intersection::Never,
            Some(wanted) if wanted.covers(&self.condition) => {
                Intersection::Is(Box::new(self.condition.clone()))
            }
            Some(wanted) => self.condition.and(&wanted),
        })
    }
}
