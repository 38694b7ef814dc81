//! The replicated state, the commands that change it, and the rules that apply them.
//!
//! Old logs must replay to the same state, so a change of behavior here needs a format [`level`]. Each module imports
//! only from earlier rows.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`cpu`] | CPU feature sets |
//! | `cpu_options` | CPU flags and baselines |
//! | [`migration_networks`] | Networks that may carry migration traffic |
//! | [`settings`] | Cluster-wide settings |
//! | `object` | The subjects of events, alerts and audit records |
//! | `audit` | Audit records |
//! | `trust` | Certificate and token records |
//! | [`event`] | Events and alerts |
//! | [`rejection`] | Reasons for rejecting a command |
//! | [`reply`] | Replies, which the state stores for repeated requests |
//! | [`state`] | The state, its records and queries |
//! | [`command`] | Log entries |
//! | [`level`] | The format level of each command |
//! | [`limits`] | Limits of a VM specification |
//! | `rules` | Checks and choices that `apply` shares with the planners and the node agent |
//! | `apply` | The only writer of the state |

pub(crate) mod apply;
pub(crate) mod audit;
pub mod command;
pub mod cpu;
mod cpu_options;
pub mod event;
pub mod level;
pub mod limits;
pub mod migration_networks;
mod object;
pub mod rejection;
pub mod reply;
pub(crate) mod rules;
pub mod settings;
pub mod state;
pub(crate) mod trust;
