//! The inputs of a decision, and the judgements that follow directly from the nodes' reports.

pub(crate) mod application;
pub(crate) mod callers;
pub(crate) mod clock;
pub(crate) mod contact;
pub(crate) mod grade;
pub(crate) mod index;
pub(crate) mod leader_term;
pub(crate) mod links;
pub(crate) mod long_leases;
pub(crate) mod partial_partition;
pub(crate) mod proofs;
pub(crate) mod routes;
pub(crate) mod service;
pub(crate) mod site_health;
pub(crate) mod verdicts;
pub(crate) mod view;
pub(crate) mod voters;
