//! The targets of a step, by name or by role. Owner and leader are resolved when the step runs;
//! without a quorum, the last known ones apply. `owner-site` and `other-site` are fixed before the
//! first step, so that their meaning does not change during a drill.

use serde::Deserialize;
use std::fmt;
use twinsite_model::{NodeName, SiteName, UpstreamName};

macro_rules! target {
    (
        $(#[$doc:meta])*
        $name:ident($names:ty) {
            $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
        #[serde(try_from = "String")]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
            /// A target given by its name.
            Named($names),
        }

        impl TryFrom<String> for $name {
            type Error = String;
            fn try_from(text: String) -> Result<Self, String> {
                match text.as_str() {
                    $($word => Ok(Self::$variant),)*
                    other => other.parse().map(Self::Named).map_err(|_| {
                        let words: &[&str] = &[$($word),*];
                        format!("`{other}` is neither a name nor one of {}", words.join(", "))
                    }),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$variant => f.write_str($word),)*
                    Self::Named(name) => name.fmt(f),
                }
            }
        }
    };
}

target! {
    NodeTarget(NodeName) {
        /// The owner of the floating address.
        Owner = "owner",
        Leader = "leader",
        /// All nodes of the owner's site.
        OwnerSite = "owner-site",
        /// The other nodes of the owner's site.
        Standby = "standby",
        /// All nodes of the other serving site.
        OtherSite = "other-site",
        Witness = "witness",
        /// The owner's site and the witness. Losing them loses the quorum.
        Majority = "majority",
        /// Every node.
        All = "all",
        /// Every node that an earlier step has hit.
        Victims = "victims",
        /// Every node that no earlier step has hit.
        Survivors = "survivors",
    }
}

target! {
    SiteTarget(SiteName) {
        OwnerSite = "owner-site",
        /// The other serving site.
        OtherSite = "other-site",
        WitnessSite = "witness-site",
    }
}

target! {
    /// Meeting instances.
    InstanceTarget(UpstreamName) {
        /// The instance with the most participants.
        Busiest = "busiest",
        /// All instances of the owner's site.
        OwnerSite = "owner-site",
        /// All instances of the other serving site.
        OtherSite = "other-site",
        /// Every instance.
        All = "all",
        /// Every instance that an earlier step has hit.
        Victims = "victims",
    }
}
