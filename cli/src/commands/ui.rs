//! `clusterctl ui`: prints a link that signs a browser in to the web console.

use std::process::ExitCode;

use proto::admin::SignInLinkCreateRequest;

use crate::Context;
use crate::client::CliError;
use crate::output::Format;

pub async fn run(c: &Context) -> Result<ExitCode, CliError> {
    let request = SignInLinkCreateRequest {
        actor: c.change().unwrap_or_default().actor,
    };
    let mut connection = c.connect().await?;
    let link = connection
        .sessions
        .sign_in_link_create(request)
        .await?
        .into_inner();
    if c.output == Format::Table {
        eprintln!("Open this link in a browser. It signs you in once, within two minutes:");
    }
    c.print(&link, &link.url)
}
