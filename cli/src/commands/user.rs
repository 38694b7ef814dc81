//! `clusterctl user`: manages local users.

use std::process::ExitCode;

use clap::{ArgGroup, Subcommand};
use proto::admin::{UserAddRequest, UserListRequest, UserRemoveRequest, UserSetRequest, UserView};

use crate::Context;
use crate::client::{self, CliError, Connection};
use crate::commands::token::{Role, scope};
use crate::output::{self, Format};
use crate::password::PasswordArgs;

/// Subcommands of `user`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a local user. The password has 12 to 256 characters, and comes from a prompt by default.
    #[command(after_help = "\
Examples:
  clusterctl user add ann --role admin --require-totp
  clusterctl user add bob --role operator --tag shop --password-file bob.txt")]
    Add(AddArgs),
    /// List local users.
    List,
    /// Change or unlock a local user. A change of access or credentials ends the user's sessions.
    #[command(after_help = "\
Examples:
  clusterctl user set bob --role viewer --clear-tags
  clusterctl user set bob --reset-password
  clusterctl user set bob --enabled=false
  clusterctl user set ann --unlock")]
    Set(SetArgs),
    /// Remove a local user, and end the user's sessions.
    Remove {
        /// The user's name.
        name: String,
    },
}

/// Flags of `user add`.
#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// Up to 63 letters, digits, dots, hyphens and underscores. Case is ignored.
    name: String,
    /// The user's role.
    #[arg(long, value_enum)]
    role: Role,
    /// Limit the user to VMs with one of these comma-separated tags, without cluster-wide
    /// permissions.
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// Make the user set up a second factor at the first sign-in.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    require_totp: Option<bool>,
    #[command(flatten)]
    password: PasswordArgs,
}

/// Flags of `user set`.
#[derive(Debug, clap::Args)]
#[command(override_usage = "clusterctl user set <OPTIONS> <NAME>")]
#[command(group(ArgGroup::new("changes").required(true).multiple(true).args([
    "role", "tag", "clear_tags", "reset_password", "password_file", "password_stdin",
    "enabled", "require_totp", "reset_totp", "unlock",
])))]
pub(crate) struct SetArgs {
    /// The user's name.
    name: String,
    /// Change the role.
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Replace the tags with these comma-separated ones.
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// Remove all tags, which extends the role to all VMs and the cluster.
    #[arg(long, conflicts_with = "tag")]
    clear_tags: bool,
    /// Prompt for a new password. Any new password also removes the second factor, and the user
    /// must then set up another.
    #[arg(long)]
    reset_password: bool,
    #[command(flatten)]
    password: PasswordArgs,
    /// Allow the user to sign in. Use --enabled=false to refuse all sign-ins.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    enabled: Option<bool>,
    /// Require a second factor. With --require-totp=false, an existing one stays in use.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    require_totp: Option<bool>,
    /// Remove the second factor and the recovery codes.
    #[arg(long)]
    reset_totp: bool,
    /// Clear the user's failed sign-ins, as every other change also does.
    #[arg(long)]
    unlock: bool,
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Add(args) => add(c, args).await,
        Command::List => {
            let users = list(&mut c.connect().await?).await?;
            match c.output {
                Format::Json => output::json(&users)?,
                Format::Table => output::table(
                    &["NAME", "ROLE", "TAGS", "STATE", "SESSIONS", "SECOND FACTOR"],
                    users.iter().map(row).collect(),
                )?,
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Set(args) => set(c, args).await,
        Command::Remove { name } => {
            let question = format!(
                "Remove user {name}? The user's sessions, and the tokens that the user created, end immediately."
            );
            if !output::confirm(c.yes, &question)? {
                return Ok(ExitCode::FAILURE);
            }
            let request = UserRemoveRequest {
                change: c.change(),
                name: name.clone(),
            };
            let done = c.connect().await?.accounts.user_remove(request).await?;
            c.print(done.get_ref(), format!("✔ removed user {name}"))
        }
    }
}

async fn list(connection: &mut Connection) -> Result<Vec<UserView>, CliError> {
    let reply = connection.accounts.user_list(UserListRequest {}).await?;
    Ok(reply.into_inner().users)
}

async fn add(c: &Context, args: AddArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let request = UserAddRequest {
        change: c.change(),
        name: args.name,
        role: args.role.word().into(),
        tags: args.tag,
        password: args.password.read_new()?,
        require_totp: args.require_totp.unwrap_or(false),
    };
    let user = connection.accounts.user_add(request).await?.into_inner();
    let text = format!(
        "✔ added {}\n  the user signs in to the web console, or with: clusterctl login HOST:PORT",
        summary(&user)
    );
    c.print(&user, text)
}

async fn set(c: &Context, args: SetArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let is_named = |user: &UserView| user.name.eq_ignore_ascii_case(args.name.trim());
    let before = list(&mut connection).await?.into_iter().find(is_named);
    let before = before.unwrap_or_default();
    let (mut password, mut had_totp) = (None, false);
    if args.reset_password || args.password.is_given() {
        had_totp = before.has_totp;
        password = Some(args.password.read_new()?);
    }
    let (disabled, require_totp) = (args.enabled.map(|it| !it), args.require_totp);
    let request = UserSetRequest {
        change: c.change(),
        name: args.name,
        role: args.role.map(|role| role.word().to_owned()),
        tags: args.tag,
        clear_tags: args.clear_tags,
        password,
        disabled,
        require_totp,
        reset_totp: args.reset_totp,
    };
    let user = connection.accounts.user_set(request).await?.into_inner();
    if had_totp && !args.reset_totp {
        client::warn(format!(
            "the new password removed the second factor and the recovery codes of {}",
            user.name
        ));
    }
    // Each node counts failures on its own, so none knows whether the account was locked.
    let verb = if args.unlock {
        "cleared any failed sign-ins of"
    } else {
        "changed"
    };
    c.print(&user, format!("✔ {verb} {}", summary(&user)))
}

fn summary(user: &UserView) -> String {
    format!(
        "user {}: {} of {}{}; second factor: {}",
        user.name,
        user.role,
        scope(&user.tags),
        if user.disabled { ", disabled" } else { "" },
        second_factor(user)
    )
}

fn second_factor(user: &UserView) -> String {
    let codes = output::counted(user.recovery_codes, "recovery code");
    match (user.has_totp, user.require_totp) {
        (true, true) => format!("yes (required), {codes}"),
        (true, false) => format!("yes, {codes}"),
        (false, true) => "required at the next sign-in".to_owned(),
        (false, false) => "no".to_owned(),
    }
}

fn row(user: &UserView) -> Vec<String> {
    vec![
        user.name.clone(),
        user.role.clone(),
        user.tags.join(","),
        if user.disabled { "disabled" } else { "enabled" }.to_owned(),
        user.sessions.to_string(),
        second_factor(user),
    ]
}
