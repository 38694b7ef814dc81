//! The interfaces that a node offers to users, nodes, paired clusters and monitoring.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`peer_service`] | The API for other nodes |
//! | `remote_service` | The API for paired clusters |
//! | [`admin`] | The API for `clusterctl` |
//! | [`https`] | Connects the REST API and console of the `web` crate |
//! | [`metrics`] | Prometheus metrics |
//! | [`webhook`] | Notifications about alerts |
//! | `mail` | Alerts by mail |

pub mod admin;
pub mod https;
pub(crate) mod mail;
pub mod metrics;
pub mod peer_service;
pub(crate) mod remote_service;
pub mod webhook;
