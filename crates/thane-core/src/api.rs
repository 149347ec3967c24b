//! The types that an application sees: members, events, queries, outputs, notices and statistics.

pub(crate) mod coalesce;
pub(crate) mod delegate;
pub mod describe;
pub(crate) mod event;
pub(crate) mod freshness;
pub(crate) mod identity;
pub(crate) mod measure;
pub(crate) mod member;
pub(crate) mod notice;
pub(crate) mod notice_limit;
pub(crate) mod output;
pub(crate) mod output_hash;
pub(crate) mod query;
pub(crate) mod stats;
