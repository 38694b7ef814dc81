//! Public paths of earlier releases. New code does not use them.

#[doc(hidden)]
pub use crate::log::single_voter::{
    StoredLog as Found, create_log_from_state as begin_from, force_single_voter as go_on_alone,
    inspect_log as look,
};
