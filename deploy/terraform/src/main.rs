//! The Terraform and OpenTofu provider for Baton, which manages a cluster through its REST API.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`error`] | The failures that users see |
//! | [`schema`] | Describes attributes, and converts their values to and from the API's JSON |
//! | [`client`] | Sends requests to the cluster |
//! | [`resources`] | Plans, creates, reads, updates and deletes each type of resource |
//! | [`plugin`] | Serves Terraform's plugin protocol |

mod client;
mod error;
mod plugin;
// Sizes and durations have the same spellings as in clusterctl. The rest of that crate would double the build time.
#[allow(dead_code)]
#[path = "../../../support/user-text/src/quantity.rs"]
mod quantity;
mod resources;
mod schema;

use std::process::ExitCode;

fn main() -> ExitCode {
    if std::env::var_os("TF_PLUGIN_MAGIC_COOKIE").is_none() {
        let version = env!("CARGO_PKG_VERSION");
        eprintln!(
            "This is version {version} of Baton's provider. Terraform or OpenTofu starts it."
        );
        return ExitCode::FAILURE;
    }
    match plugin::serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot serve the plugin protocol: {error}");
            ExitCode::FAILURE
        }
    }
}
