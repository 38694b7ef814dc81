//! Operations: workflows with several steps that the cluster runs, records and cleans up.
//!
//! ```text
//!  Start ─► queued ─► Prepare (snapshot) ─► Assign ─► running ─► succeeded, failed or cancelled
//!                                             ▲          │
//!                                             └──────────┘ the node is lost, or reports a transient error
//! ```
//!
//! The leader [decides](control) the next step. One node, the *runner*, copies the data and reports checkpoints under its
//! attempt number, so a former runner's reports are rejected. The record lists the operation's snapshots and files, and
//! the entry that ends it either hands them over or deletes them.

pub mod control;
pub mod coverage;
pub mod health;
mod scheduled_snapshots;
pub mod time_zones;
mod verification;

pub use crate::replicated::command::operations::{KeyCommand, OperationCommand, Report};
pub use crate::replicated::state::operations::{
    BackedUpDisk, ENDED_MAX, Ending, Failure, NewVm, OPEN_MAX, Operation, Repository,
    RestoreOptions, Retention, Schedule, ScheduleRun, ScheduleSpec, SourceFiles, StoredKey,
    TRACKERS_MAX, TargetFile, Task, Verification,
};
pub use crate::replicated::state::operations::{
    CopyOptions, ImageSource, ScheduleOptions, SnapshotSchedule, SnapshotScheduleSpec, TimeZone,
    TrashAction,
};
