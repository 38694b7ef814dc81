//! API calls for volumes, images and disk contents.

pub(super) mod credentials;
mod deletions;
pub(super) mod disk_parts;
mod forwarding;
pub(super) mod images;
pub(super) mod owners;
pub(super) mod servers;
mod space;
mod trash;
pub(super) mod volume_security;
pub(super) mod volumes;
