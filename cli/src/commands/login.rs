//! `clusterctl login` and `logout`: start and end the session that a context stores.
//!
//! ```text
//!  choose the context ─► verify the server ─► password ─► second factor ─► save the session
//! ```

mod second_factor;
mod server_trust;
mod target;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::admin::{ClusterStatusRequest, PasswordProof, SessionView, SignOutRequest};
use serde::Serialize;

use self::server_trust::TrustArgs;
use self::target::Target;
use crate::Context;
use crate::client::{self, CliError, Connection, Endpoint, Server, SignInClient, exit};
use crate::commands::context::{discover, usage};
use crate::commands::token::scope;
use crate::contexts::{self, Entry};
use crate::logins::Logins;
use crate::password::{self, PasswordArgs};
use crate::{output, prompt};

/// Flags of `login`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl login n1.example.com:7440
  clusterctl login                              (again, when the session has ended)
  clusterctl login --change-password
  clusterctl login --set-up-totp
  clusterctl -C prod login n1:7440 --user ann --password-file ann.txt --ca-file baton.crt")]
pub(crate) struct Args {
    /// A node of the cluster or its console's URL, or several with commas. Default: the context's nodes.
    #[arg(value_name = "HOST:PORT")]
    address: Option<String>,
    /// A local or directory user: `name`, `DOMAIN\name` or `name@domain`. Default: a prompt that
    /// suggests the context's last user.
    #[arg(long, short = 'u', value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    password: PasswordArgs,
    /// The one-time code of the second factor, or a recovery code. Default: a prompt.
    #[arg(long)]
    code: Option<String>,
    /// Change your local password. This ends your other sessions.
    #[arg(long)]
    change_password: bool,
    /// Read the new password from this file. Default: a prompt.
    #[arg(long, value_name = "FILE", requires = "change_password")]
    new_password_file: Option<PathBuf>,
    /// Set up or replace your second factor, and get new recovery codes. This needs a terminal, and
    /// ends your other sessions.
    #[arg(long)]
    set_up_totp: bool,
    #[command(flatten)]
    trust: TrustArgs,
}

/// The result of `login`, without the session's token.
#[derive(Debug, Serialize)]
struct View {
    context: String,
    current: bool,
    session: SessionView,
    recovery_codes: Vec<String>,
}

/// Accepts the console's URL, and a host without the default port.
fn with_ports(addresses: &str) -> String {
    let one = |text: &str| {
        let text = text.trim();
        let host = text
            .strip_prefix("https://")
            .and_then(|it| it.split('/').next());
        let host = host.unwrap_or(text);
        let with_port = format!("{host}:{}", crate::local::API_PORT);
        match proto::address::host_port(&with_port) {
            Some(_) => with_port,
            None => host.to_owned(),
        }
    };
    addresses.split(',').map(one).collect::<Vec<_>>().join(",")
}

pub(crate) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let path = contexts::path()?;
    let logins = Logins::load(&path)?;
    let address = args.address.as_deref().map(with_ports);
    let address = address.as_deref().or(c.given.server.as_deref());
    let target = Target::choose(&logins, c.given.context.as_deref(), address)?;
    if let Some(name) = &target.context
        && logins.has_access_token(name)
        && !output::confirm(
            c.yes,
            &format!(
                "Context {name} has an access token; to keep it, sign in with -C NEW-NAME and a node's address. Replace it with a session?"
            ),
        )?
    {
        return Ok(ExitCode::FAILURE);
    }
    let servers = Server::parse_all(&target.servers)?;
    let root = args.trust.root(&servers, target.root).await?;
    let mut client = SignInClient::new(servers, root);
    if !client.methods().await?.password {
        eprintln!(
            "note: this cluster has no local users and no directory; single sign-on works only in the web console"
        );
    }
    let last = target.context.as_ref().and_then(|name| logins.login(name));
    let proof = args.proof(last.map(|login| login.user.as_str()))?;
    let user = proof.user.clone();
    let reply = second_factor::sign_in(&mut client, proof).await?;
    // The cluster shows the recovery codes only once, so a failure must not lose them.
    let recovery = second_factor::recovery_notice(&reply.recovery_codes);
    let (context, current) = save(&path, &target, &user, &reply.token)
        .await
        .inspect_err(|_| eprint!("{recovery}"))?;
    if c.given.token.is_some() {
        client::warn("CLUSTERCTL_TOKEN, --token and --token-file override the session".into());
    }
    let view = View {
        context,
        current,
        session: reply.session.unwrap_or_default(),
        recovery_codes: reply.recovery_codes,
    };
    let changed = if args.change_password {
        "✔ changed the password\n"
    } else {
        ""
    };
    c.print(&view, format!("{recovery}{changed}{}", summary(&view)))
}

impl Args {
    fn proof(&self, last_user: Option<&str>) -> Result<PasswordProof, CliError> {
        let user = match (&self.user, last_user) {
            (Some(user), _) => user.clone(),
            (None, Some(last)) if !prompt::is_possible() => last.to_owned(),
            (None, Some(last)) => match prompt::text(&format!("user [{last}]"), "--user NAME")? {
                typed if typed.is_empty() => last.to_owned(),
                typed => typed,
            },
            (None, None) => prompt::text("user", "--user NAME")?,
        };
        let password = self.password.read()?;
        let file = self.new_password_file.as_deref();
        let new_password = if self.change_password {
            password::read_new(file, "--new-password-file FILE")?
        } else {
            String::new()
        };
        Ok(PasswordProof {
            user,
            password,
            code: self.code.clone().unwrap_or_default(),
            new_password,
            set_up_totp: self.set_up_totp,
            ..PasswordProof::default()
        })
    }
}

/// Stores the session, and returns its context's name and whether that is the current one.
async fn save(
    path: &Path,
    target: &Target,
    user: &str,
    token: &str,
) -> Result<(String, bool), CliError> {
    let token = client::token(token)?;
    let mut endpoint = Endpoint {
        servers: target.servers.clone(),
        token: Some(token.clone()),
    };
    // The session is usable even if the cluster fails just now.
    let cluster = describe(&mut endpoint).await.unwrap_or_else(|_| {
        let warning =
            "cannot list the cluster's other nodes; sign in again to add them to the context";
        client::warn(warning.into());
        "default".to_owned()
    });
    // The files may have changed during the prompts.
    let mut logins = Logins::load(path)?;
    let root = token.root().ok();
    let name = match &target.context {
        Some(name) => name.clone(),
        None => target::name_for(&logins, &cluster, user, root),
    };
    if let Some(known) = logins.contexts.contexts.get(&name)
        && logins.root(&name) == root
    {
        endpoint.servers = target::merge(&known.servers, &endpoint.servers);
    }
    if let Some(last) = logins.login(&name)
        && !last.user.eq_ignore_ascii_case(user)
    {
        client::warn(format!(
            "context {name} now acts as {user} instead of {}; for a separate context, sign in with -C NEW-NAME and a node's address",
            last.user
        ));
    }
    logins.contexts.put(&name, Entry::of(&endpoint));
    logins.record(&name, user, &token);
    logins.save(path)?;
    let is_current = logins.contexts.current.as_ref() == Some(&name);
    Ok((name, is_current))
}

/// Adds the voters to a network endpoint, and returns the cluster's name.
async fn describe(endpoint: &mut Endpoint) -> Result<String, CliError> {
    let mut connection = Connection::open(endpoint).await?;
    let status = connection
        .api
        .cluster_status(ClusterStatusRequest {})
        .await?;
    let on_the_network = !endpoint.servers.starts_with('/');
    discover(endpoint, on_the_network).await?;
    Ok(status.into_inner().name)
}

fn summary(view: &View) -> String {
    let session = &view.session;
    format!(
        "✔ signed in as {}: {} of {}, until {}\n  saved context {}; {}",
        session.user,
        session.role,
        scope(&session.tags),
        output::utc(session.expires_at_ms),
        view.context,
        usage(&view.context, view.current)
    )
}

/// Ends the context's session. The token is removed from this host even if the cluster cannot be reached.
pub(crate) async fn logout(c: &Context) -> Result<ExitCode, CliError> {
    let path = contexts::path()?;
    let mut logins = Logins::load(&path)?;
    let name = selected(c, &logins)
        .ok_or_else(|| CliError::local("no context is current; try: clusterctl context list"))?;
    let entry = logins.contexts.get(&name)?.clone();
    if logins.has_access_token(&name) {
        return Err(CliError::Local(format!(
            "context {name} has an access token, not a session; try: clusterctl context remove {name}"
        )));
    }
    let result = |ended: bool| serde_json::json!({ "context": name, "session_ended": ended });
    let Some(token) = entry.access()? else {
        return c.print(&result(true), format!("✔ context {name} has no session"));
    };
    let id = token.id.clone();
    let endpoint = Endpoint {
        servers: c.given.server.as_ref().unwrap_or(&entry.servers).clone(),
        token: Some(token),
    };
    let signed_out = Entry {
        token: None,
        ..entry
    };
    logins.contexts.contexts.insert(name.clone(), signed_out);
    logins.save(&path)?;
    match sign_out(c, &endpoint).await {
        Err(error) if !error.has_code("E-TOKEN") => {
            client::warn(format!("the cluster did not end the session: {error}"));
            let text = format!(
                "removed the session from context {name}; it is valid until it expires, unless an admin runs: clusterctl token revoke {id}"
            );
            c.show(&result(false), text)?;
            Ok(ExitCode::from(exit::IN_PART))
        }
        _ => c.print(&result(true), format!("✔ signed out of context {name}")),
    }
}

async fn sign_out(c: &Context, endpoint: &Endpoint) -> Result<(), CliError> {
    let request = SignOutRequest { change: c.change() };
    let mut connection = Connection::open(endpoint).await?;
    connection.accounts.sign_out(request).await?;
    Ok(())
}

/// Replaces the advice about access tokens, if the missing or refused token is a context's session.
pub(crate) fn with_advice(c: &Context, error: CliError) -> CliError {
    let problem = match &error {
        _ if c.given.token.is_some() => return error,
        CliError::NoToken(_) => "has no session",
        refusal if refusal.has_code("E-TOKEN") => "has a session that has expired or was ended",
        _ => return error,
    };
    let logins = contexts::path().and_then(|path| Logins::load(&path));
    let logins = logins.unwrap_or_default();
    let Some(name) = selected(c, &logins).filter(|name| logins.login(name).is_some()) else {
        return error;
    };
    let option = if logins.contexts.current.as_ref() == Some(&name) {
        String::new()
    } else {
        format!(" -C {name}")
    };
    CliError::Refused {
        code: "E-TOKEN".into(),
        message: format!("context {name} {problem}\n  try: clusterctl login{option}"),
    }
}

fn selected(c: &Context, logins: &Logins) -> Option<String> {
    let current = logins.contexts.current.as_ref();
    c.given.context.as_ref().or(current).cloned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_address_can_be_a_url_or_lack_its_port() {
        let typed = "n1, https://n2:8443/#/vms,[::1],n3:1,::1";
        assert_eq!(
            super::with_ports(typed),
            "n1:7440,n2:8443,[::1]:7440,n3:1,::1"
        );
    }
}
