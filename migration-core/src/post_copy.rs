//! Post-copy: the VM resumes on the destination before all of its memory has arrived, and the source serves the rest after *Final*.
//!
//! The engine uses this for a guest that dirties memory faster than it can be copied. *Final* is the last frame of the
//! ordinary transfer, a *channel* is one connection, and *Left* frames list pages.
//!
//! ```text
//!  source                                            destination
//!  (paused permanently)                              a thread that touches a missing page waits
//!  channel 0 ◄── Left ..., Ready ──────────────────  all missing pages, after each (re)connection
//!            ◄── Left ─────────────────────────────  a page that a thread is waiting for
//!            ─── Pages, Zero ──────────────────────► that page and its neighbors
//!  the others ── Pages, Zero ──────────────────────► all other pages, in the background
//!            ◄── Complete ─────────────────────────  no page is missing
//! ```
//!
//! Only the destination tracks the missing pages, so connections may break at any time: it sends the whole list again and ignores
//! duplicate pages. Neither side gives up. The Raft log decides what happens to a VM whose source is lost.

mod fetch;
mod serve;

pub(crate) use fetch::Fetch;
pub use fetch::Fetching;
pub use serve::Serving;
pub(crate) use serve::{ServeContext, serve};
