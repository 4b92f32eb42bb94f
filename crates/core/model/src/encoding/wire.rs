//! The generated messages.

#![allow(clippy::pedantic, unreachable_pub, reason = "generated")]

include!("../../generated/twinsite.internal.v1.rs");
