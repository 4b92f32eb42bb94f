//! A cache of the upstream names in force, so that a command about one upstream does not scan them
//! all.

use crate::ids::UpstreamName;
use crate::spec::ClusterSpec;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The upstream names of the last specification that it was asked about. It is derived data: not
/// stored, and ignored in comparisons.
#[derive(Clone, Default)]
pub struct UpstreamIndex(Option<(Arc<ClusterSpec>, Arc<BTreeSet<UpstreamName>>)>);

impl UpstreamIndex {
    /// Returns the names of a specification's upstreams.
    pub(crate) fn names(&mut self, spec: &Arc<ClusterSpec>) -> Arc<BTreeSet<UpstreamName>> {
        self.0.take_if(|(known, _)| !Arc::ptr_eq(known, spec));
        let (_, names) = self.0.get_or_insert_with(|| {
            (
                Arc::clone(spec),
                Arc::new(
                    spec.upstreams
                        .iter()
                        .map(|upstream| upstream.name.clone())
                        .collect(),
                ),
            )
        });
        Arc::clone(names)
    }
}

impl PartialEq for UpstreamIndex {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for UpstreamIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UpstreamIndex")
    }
}
