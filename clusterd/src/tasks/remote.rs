//! Communicates with paired clusters; [`cluster_model::remote`] makes the decisions.

pub(crate) mod client;
pub(crate) mod driver;
pub(crate) mod files;
pub(crate) mod keys;
pub(crate) mod space;
