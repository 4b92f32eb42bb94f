//! Puts the operator's instances in place of a Caddyfile's upstreams, whose addresses often mean
//! something only on the former server, such as `localhost` or the name of a container.

use super::upstream::{self, Address, BackendProtocol};
use crate::adapt::diagnostics::Diagnostics;
use crate::adapt_options::AdaptOptions;
use crate::document::Word;
use crate::location::SourceLocation;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(crate) struct Replacement {
    /// The addresses of the instances.
    instances: Vec<String>,
    /// The addresses that stay, because the operator has named their sites.
    kept: BTreeSet<String>,
    /// The addresses that the first `reverse_proxy` has lost, and its source location.
    replaced: Option<(BTreeSet<String>, SourceLocation)>,
}

impl Replacement {
    pub(crate) fn new(options: &AdaptOptions) -> Self {
        Self {
            instances: options.replacements.clone(),
            kept: options.upstream_sites.keys().cloned().collect(),
            replaced: None,
        }
    }

    /// Returns the upstreams of one `reverse_proxy`, with the instances in place of those that have
    /// no site.
    pub(crate) fn apply(&mut self, to: &[&Word], notes: &mut Diagnostics) -> Option<Vec<Word>> {
        if self.instances.is_empty() {
            return Some(to.iter().copied().cloned().collect());
        }

        let mut words = Vec::new();
        let mut replaced = BTreeSet::new();
        let mut first = None;
        for word in to {
            for address in upstream::addresses(word, notes)? {
                if self.kept.contains(&address.text()) {
                    words.push(like(word, &address, &address.text()));
                } else {
                    replaced.insert(address.text());
                    first.get_or_insert((*word, address));
                }
            }
        }

        if let Some((word, address)) = first {
            self.require_one_service(replaced, &word.place, notes)?;
            words.extend(self.instances.iter().map(|it| like(word, &address, it)));
        }
        Some(words)
    }

    /// Whether several instances have taken the place of a single upstream.
    pub(crate) fn has_split_one_upstream(&self) -> bool {
        let replaced = self.replaced.as_ref();
        self.instances.len() > 1 && replaced.is_some_and(|(addresses, _)| addresses.len() == 1)
    }

    /// Refuses other upstreams than before, because their requests would reach the wrong service.
    fn require_one_service(
        &mut self,
        replaced: BTreeSet<String>,
        place: &SourceLocation,
        notes: &mut Diagnostics,
    ) -> Option<()> {
        let (earlier, earlier_place) = self
            .replaced
            .get_or_insert_with(|| (replaced.clone(), place.clone()));
        if *earlier == replaced {
            return Some(());
        }

        let what = format!(
            "these upstreams differ from those at line {}, and `--instance` can replace only one \
             service",
            earlier_place.line
        );
        let remedy =
            "keep each upstream of the other service with `--upstream-site HOST:PORT=SITE`";
        notes.error(place, what, remedy)
    }
}

/// Returns a word for another address, with the source location and the scheme of an upstream.
fn like(word: &Word, upstream: &Address, address: &str) -> Word {
    let scheme = match upstream.speaks {
        None => "",
        Some(BackendProtocol::Http) => "http://",
        Some(BackendProtocol::H2c) => "h2c://",
        Some(BackendProtocol::Https) => "https://",
    };

    // A Caddyfile writes `unix//PATH` where the specification has `unix:/PATH`.
    let address = address.replacen("unix:/", "unix//", 1);
    Word {
        text: format!("{scheme}{address}"),
        ..word.clone()
    }
}
