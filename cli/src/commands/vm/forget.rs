//! `clusterctl vm forget`: removes a duplicate VM and leaves its files.

use std::process::ExitCode;

use proto::admin::VmForgetRequest;

use crate::client::CliError;
use crate::{Context, output};

pub(crate) async fn run(c: &Context, name: String) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let question = format!("Remove {name} from this cluster? Its files stay on their volumes.");
    if !output::confirm(c.yes, &question)? {
        return Ok(ExitCode::FAILURE);
    }
    let words = format!("✔ this cluster no longer has {name}; no file was deleted");
    let change = c.change();
    let done = connection
        .remotes
        .vm_forget(VmForgetRequest { change, name });
    c.print(&done.await?.into_inner(), words)
}
