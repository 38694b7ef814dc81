//! Keeps earlier releases working: their clusters, and callers of their Rust API.
//!
//! A cluster below format level 3 cannot run operations, so the client performs the steps of each workflow itself.
//! The submodules hold those steps. A command uses them only if `operations::are_available` returns false.
//!
//! The items in this file have released names or signatures. New code does not use them.

pub(crate) mod backup;
pub(crate) mod clone;
pub(crate) mod import;
pub(crate) mod restore;
pub(crate) mod shutdown;

use std::fmt::Display;
use std::net::IpAddr;
use std::process::ExitCode;
use std::time::Duration;

use proto::admin::{ImageKind, ImageView, NodeAddReply, VmSpec};
use serde::Serialize;

use crate::client::{self, CliError, Connection};
use crate::commands::{image, vm};
use crate::{Context, local, output, span, upload};

pub const OTHER_NODE_PATIENCE: Duration = client::RECONNECT_TIMEOUT;

pub fn life_s(text: &str) -> Result<u64, String> {
    span::lifetime_s(text).map_err(|error| error.to_string())
}

pub fn patience_s(text: &str) -> Result<u64, String> {
    span::timeout_s(text)
        .map(u64::from)
        .map_err(|error| error.to_string())
}

pub fn token_line(reply: &NodeAddReply) -> Result<&str, CliError> {
    client::join_token(reply)
}

pub fn for_another(spec: &mut VmSpec) {
    vm::create::reset_identity(spec);
}

pub async fn told_to_end() -> Result<(), CliError> {
    output::termination_signal().await
}

pub async fn give_up(c: &Context, connection: &mut Connection, disks: &[ImageView]) {
    upload::delete_disks(c, connection, disks).await;
}

pub async fn meant(
    c: &Context,
    connection: &mut Connection,
    source: (&str, ImageKind),
    volume: Option<&str>,
) -> Result<ImageView, CliError> {
    image::resolve(c, connection, source, volume).await
}

impl Context {
    #[doc(hidden)]
    pub fn tell(&self, value: &impl Serialize, text: impl Display) -> Result<ExitCode, CliError> {
        self.print(value, text)
    }
}

impl CliError {
    #[doc(hidden)]
    pub fn is_about_the_connection(&self) -> bool {
        self.is_connection_error()
    }
}

impl local::Plan {
    #[doc(hidden)]
    pub fn told_ip(&self, number: u8) -> IpAddr {
        self.advertised_ip(number)
    }
}
