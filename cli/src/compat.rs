//! Keeps the clusters of earlier releases working.
//!
//! A cluster below format level 3 cannot run operations, so the client performs the steps of each workflow itself.
//! The submodules hold those steps. A command uses them only if `operations::are_available` returns false.

pub(crate) mod backup;
pub(crate) mod clone;
pub(crate) mod import;
pub(crate) mod restore;
pub(crate) mod shutdown;
