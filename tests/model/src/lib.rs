//! An exhaustively checked model of the protocol that transfers a VM and its disk between nodes.
//!
//! ```text
//!             log.rs            one record: owner, token, migration; entries that commit late or never
//!            ╱   │   ╲
//!     Source  Destination  Third     host.rs   lease, monitor, and the flow claim ► settle ► confirm ► run
//!            ╲   │   ╱
//!           storage.rs          the file's group; SETATTRs and WRITEs under way
//! ```
//!
//! [`protocol`] defines the transitions, [`properties`] the invariants and [`bounds`] the limits. [`mutants`] disables
//! one rule at a time. The search is breadth-first, and its result covers all histories within the bounds, but no
//! longer ones.
//!
//! **Scope.** One VM has one file. It migrates from the source to the destination, with re-keys and renewed tokens at
//! any time, and ends in an abort or a cutover. After a node loss, any live node may take over, including the old
//! owner. At every step a host, monitor or `clusterd` may die, or a lease may expire. SETATTRs may execute late,
//! repeatedly or never, and their replies may be lost. WRITEs may be checked and land at any later time. The migration
//! stream needs no channel: *quiet* stays true once sent, so receiving it late is the same as acting late.
//!
//! **An external hypervisor** ([`Bounds::runs_by_itself`]) may run guests without a permit. The properties then
//! constrain their effects: WRITEs and network frames.
//!
//! **Time** appears only through its consequences. The leader proposes a loss only if the lease has expired, and
//! settling ends only after the accepted writes have landed. Clearing [`Bounds::leases_hold`] drops the first
//! assumption: two copies may then execute, and the disk must still be safe.
//!
//! **Not modeled:** memory contents, several files per VM, COMMIT and write verifiers, server restarts, planned stops,
//! import and export, and queued migrations. Liveness is not checked, apart from the reachability of listed states.

#![forbid(unsafe_code)]

pub mod bounds;
pub mod check;
pub mod duplicate;
pub mod handover;
pub mod holders;
pub mod host;
pub mod log;
pub mod mutants;
pub mod properties;
pub mod protocol;
pub mod state;
pub mod step;
pub mod storage;

pub use bounds::{Bounds, DEEP, DEFAULT, SMALL};
pub use check::{Counterexample, Outcome, exhaust, explore, hunt};
pub use mutants::Mutant;
pub use protocol::Protocol;
