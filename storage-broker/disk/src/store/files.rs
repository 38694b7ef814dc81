//! Plain files on volumes.
