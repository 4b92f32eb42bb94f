//! The result of probing a floating IP from outside.

use crate::observe::sender::Responder;
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_controller::OutsideView;
use twinsite_model::{ClusterName, FloatingIpName};

/// The result of probing a floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExternalProbeResult {
    /// A node of a cluster answered.
    Answered(Responder),
    /// No response arrived, or the response was not from twinsite.
    Silent {
        /// The silent port. `None`: the whole address.
        port: Option<u16>,
        /// The cause. Equal causes have equal text.
        detail: String,
    },
}

/// All probe results, by floating IP.
pub type ExternalProbeResults = Arc<BTreeMap<FloatingIpName, ExternalProbeResult>>;

impl ExternalProbeResult {
    /// Returns the result as this cluster sees it. A node of another cluster counts as silence,
    /// because its ID and token have no meaning here.
    pub fn view(&self, ours: &ClusterName) -> OutsideView {
        match self {
            Self::Answered(Responder { cluster, .. }) if cluster != ours.as_str() => {
                OutsideView::Silent {
                    port: None,
                    detail: format!("a node of another cluster, {cluster}, answers"),
                }
            }
            Self::Answered(Responder { node, token, .. }) => OutsideView::Answered {
                node: *node,
                token: *token,
            },
            Self::Silent { port, detail } => OutsideView::Silent {
                port: *port,
                detail: detail.clone(),
            },
        }
    }
}
