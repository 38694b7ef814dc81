//! Merging, moving and reverting snapshots.
