//! Local users sign in with `clusterctl login`, from a script and on a terminal.

use std::fs::File;
use std::io::Write;
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use host_util::testing::PATIENCE;
use ring::hmac;
use serde_json::Value;
use tests::cluster::{Setup, TestCluster};
use tests::ctl::{CommandOutput, run_with};
use tokio::io::AsyncReadExt;

use super::followers;

/// The spaces belong to it.
const PASSWORD: &str = " correct hörse battery ";
const NEW_PASSWORD: &str = "another long password";

/// A user's own configuration directory, with password files. `~` in a command line stands for it.
pub(super) struct Workstation(tempfile::TempDir);

impl Workstation {
    /// Adds the operator `ann`, and signs her in at `node`.
    pub(super) async fn of_ann(cluster: &TestCluster, node: &str) -> anyhow::Result<Workstation> {
        let home = Workstation::new()?;
        let add = home.expand("user add Ann --role operator --tag shop --password-file ~/plain");
        cluster.does(&add).await?;
        let (address, root) = (address(cluster, node)?, cluster.local.token()?.ca_sha256);
        let login = format!("login {address} -u ann --password-file ~/windows --ca-sha256 {root}");
        home.ctl(&login).await?.ended(0)?;
        Ok(home)
    }

    pub(super) fn new() -> anyhow::Result<Workstation> {
        let home = tempfile::tempdir()?;
        for (name, text) in [
            ("plain", PASSWORD.to_owned()),
            ("windows", format!("\u{feff}{PASSWORD}\r\n")),
            ("trimmed", PASSWORD.trim().to_owned()),
            ("new", format!("{NEW_PASSWORD}\n")),
        ] {
            std::fs::write(home.path().join(name), text)?;
        }
        Ok(Workstation(home))
    }

    fn expand(&self, line: &str) -> String {
        line.replace('~', &self.0.path().to_string_lossy())
    }

    pub(super) async fn ctl(&self, line: &str) -> anyhow::Result<CommandOutput> {
        let (line, home) = (self.expand(line), self.expand("~"));
        let words: Vec<&str> = line.split(' ').collect();
        run_with("clusterctl", &words, &[("XDG_CONFIG_HOME", &home)]).await
    }

    async fn refuses(&self, line: &str, exit_code: i32, words: &str) -> anyhow::Result<()> {
        let output = self.ctl(line).await?;
        let is_refused = output.code == exit_code && output.err.contains(words);
        ensure!(is_refused, "{line}: {output:?}");
        Ok(())
    }

    /// Starts `clusterctl` with a terminal as its standard input and standard error.
    pub(super) fn terminal(&self, line: &str) -> anyhow::Result<Terminal> {
        let pty = nix::pty::openpty(None, None)?;
        let child = tokio::process::Command::new(clusterctl::local::program("clusterctl")?)
            .args(line.split(' '))
            .env_clear()
            .env("XDG_CONFIG_HOME", self.0.path())
            .stdin(pty.slave.try_clone()?)
            .stderr(pty.slave)
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Terminal {
            child,
            keyboard: File::from(pty.master.try_clone()?),
            output: File::from(pty.master).into(),
            screen: String::new(),
        })
    }
}

pub(super) struct Terminal {
    child: tokio::process::Child,
    keyboard: File,
    output: tokio::fs::File,
    screen: String,
}

impl Terminal {
    async fn wait_for(&mut self, prompt: &str) -> anyhow::Result<()> {
        let (start, mut bytes) = (self.screen.len(), [0; 4_096]);
        while !self.screen[start..].contains(prompt) {
            let read = tokio::time::timeout(PATIENCE, self.output.read(&mut bytes)).await;
            let length = read.ok().and_then(Result::ok).filter(|length| *length > 0);
            let length = length.with_context(|| format!("no `{prompt}` in: {}", self.screen))?;
            self.screen += &String::from_utf8_lossy(&bytes[..length]);
        }
        Ok(())
    }

    pub(super) async fn answer(&mut self, prompt: &str, line: &str) -> anyhow::Result<()> {
        self.wait_for(prompt).await?;
        Ok(writeln!(self.keyboard, "{line}")?)
    }

    pub(super) async fn json(self) -> anyhow::Result<Value> {
        let output = tokio::time::timeout(PATIENCE, self.child.wait_with_output()).await??;
        ensure!(output.status.success(), "{output:?}\n{}", self.screen);
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

fn address(cluster: &TestCluster, node: &str) -> anyhow::Result<String> {
    let address = cluster.address_of(node).context("an address")?;
    Ok(address.to_string())
}

/// Computes an authenticator app's code (RFC 6238), some steps of 30 seconds from now.
fn one_time_code(secret: &str, steps_ahead: u64) -> anyhow::Result<String> {
    let secret = data_encoding::BASE32_NOPAD.decode(secret.as_bytes())?;
    let step = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() / 30 + steps_ahead;
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &secret);
    let tag = hmac::sign(&key, &step.to_be_bytes());
    let at = usize::from(tag.as_ref()[19] & 0xf);
    let number = u32::from_be_bytes(tag.as_ref()[at..at + 4].try_into()?) & 0x7fff_ffff;
    Ok(format!("{:06}", number % 1_000_000))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_from_a_learner_works_until_it_is_ended() -> anyhow::Result<()> {
    const LOGIN: &str = "login --password-file ~/plain";
    const ADVICE: &str = "try: clusterctl login";
    // The second of two nodes has no vote.
    let mut cluster = TestCluster::start(Setup::nodes(2)).await?;
    let (leader, learners) = followers(&cluster).await?;
    let home = Workstation::of_ann(&cluster, &learners[0]).await?;
    let create = "vm create web --self-check --no-start --tag shop";
    home.ctl(create).await?.ended(0)?;
    for verb in ["revert", "delete"] {
        let mut terminal = home.terminal(&format!("vm snapshot {verb} web typo"))?;
        terminal.wait_for("web has no snapshot typo").await?;
    }
    home.refuses("user list", 4, "E-DENIED").await?;
    ensure!(!cluster.does("token list").await?.contains(" ann "));
    ensure!(cluster.does("token sessions").await?.contains(" ann "));

    // The context has learned the voter's address.
    let learner = cluster.local.index_of(&learners[0])?;
    cluster.local.kill_node(learner);
    ensure!(home.ctl("vm list").await?.ended(0)?.out.contains("web"));

    // Failures on the socket count only against the account.
    let folder = &cluster.local.nodes[cluster.local.index_of(&leader)?].folder;
    let socket = folder.join("clusterd.sock").display().to_string();
    let wrong = format!("login {socket} -u ann --password-file ~/trimmed");
    for _ in 0..10 {
        home.refuses(&wrong, 4, "E-SIGNIN").await?;
    }
    home.refuses(LOGIN, 4, "for this account").await?;
    let unlock = ["user", "set", "ann", "--unlock"];
    cluster.ctl_at(&leader, &unlock).await?.ended(0)?;
    home.ctl("vm list").await?.ended(0)?;
    home.ctl(LOGIN).await?.ended(0)?;

    for change in ["--enabled=false", "--enabled"] {
        let set = ["user", "set", "ann", change];
        cluster.ctl_at(&leader, &set).await?.ended(0)?;
        home.refuses("vm list", 4, ADVICE).await?;
        let exit_code = if change == "--enabled" { 0 } else { 4 };
        home.ctl(LOGIN).await?.ended(exit_code)?;
    }

    home.ctl("logout").await?.ended(0)?;
    home.refuses("vm list", 4, ADVICE).await?;
    let users = cluster
        .ctl_at(&leader, &["user", "list", "-o", "json"])
        .await?;
    ensure!(users.json()?[0]["sessions"] == 0, "{users:?}");
    // The context still pins the root, and knows the user.
    let again = home.ctl(LOGIN).await?.ended(0)?;
    ensure!(!again.err.contains("instead of"), "{again:?}");
    let add = home.expand("user add bob --role viewer --password-file ~/plain");
    let add = Vec::from_iter(add.split(' '));
    cluster.ctl_at(&leader, &add).await?.ended(0)?;
    for (user, warning) in [("bob", "bob instead of ann"), ("ann", "ann instead of bob")] {
        let other = home.ctl(&format!("{LOGIN} -u {user}")).await?.ended(0)?;
        ensure!(other.err.contains(warning), "{other:?}");
    }
    let remove = ["user", "remove", "ann", "--yes"];
    cluster.ctl_at(&leader, &remove[..3]).await?.ended(2)?;
    cluster.ctl_at(&leader, &remove).await?.ended(0)?;
    home.refuses("vm list", 4, ADVICE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_verifies_the_server_and_the_second_factor() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let (home, token) = (Workstation::new()?, cluster.local.token()?);
    let address = address(&cluster, "n1")?;
    let add = home.expand("user add ann --role admin --require-totp --password-file ~/plain");
    cluster.does(&add).await?;

    let script = format!("login {address} -u ann --password-file ~/plain");
    for option in [
        "--yes".to_owned(),
        format!("--ca-sha256 {}", "ab".repeat(32)),
    ] {
        let line = format!("{script} {option}");
        home.refuses(&line, 4, "E-TRUST").await?;
    }
    let ca = cluster
        .ctl(&["cluster", "ca", "show", "-o", "json"])
        .await?
        .json()?;
    let pem = ca["roots"][0]["certificate_pem"]
        .as_str()
        .context("a root")?;
    std::fs::write(home.expand("~/ca.cer"), &*proto::tls::certificates(pem)?[0])?;
    let line = format!("{script} --ca-file ~/ca.cer");
    home.refuses(&line, 4, "must be set up first").await?;

    let mut terminal = home.terminal(&format!("login {address} -o json"))?;
    terminal.answer("[y/N] ", "y").await?;
    ensure!(terminal.screen.contains(&token.ca_sha256));
    terminal.answer("user: ", "ann").await?;
    terminal.answer("(not shown): ", PASSWORD).await?;
    terminal.answer("now shows: ", "mistyped").await?;
    let screen = terminal.screen.clone();
    ensure!(
        screen.contains('█') && !screen.contains("battery"),
        "{screen}"
    );
    let secret = screen.split("?secret=").nth(1).context("a URI")?;
    let secret = secret.split('&').next().context("a secret")?;
    terminal.wait_for("now shows: ").await?;
    writeln!(terminal.keyboard, "{}", one_time_code(secret, 0)?)?;
    let signed_in = terminal.json().await?;
    let recovery_code = signed_in["recovery_codes"][0].as_str().context("a code")?;
    home.ctl("user list").await?.ended(0)?;

    let login = "login --password-file ~/plain";
    home.refuses(login, 4, "--code CODE").await?;
    for code in [one_time_code(secret, 1)?, recovery_code.to_owned()] {
        let line = format!("{login} --code {code}");
        home.ctl(&line).await?.ended(0)?;
        home.refuses(&line, 4, "already used").await?;
    }

    // The user's own change of the password keeps the second factor, but a reset removes it.
    let code = signed_in["recovery_codes"][1].as_str().context("a code")?;
    let change = format!("{login} --code {code} --change-password --new-password-file ~/new");
    home.ctl(&change).await?.ended(0)?;
    home.refuses(login, 4, "password is wrong").await?;
    let with_new = "login --password-file ~/new";
    home.refuses(with_new, 4, "--code CODE").await?;
    let reset = "user set ann --password-file ~/plain --require-totp=false";
    let reset = home.ctl(reset).await?.ended(0)?;
    ensure!(reset.err.contains("removed the second factor"), "{reset:?}");

    // A context's access token is replaced only on request.
    std::fs::write(home.expand("~/token"), token.line())?;
    let add = format!("context add admin {address} --token-file ~/token");
    home.ctl(&add).await?.ended(0)?;
    let replace = "-C admin login -u ann --password-file ~/plain";
    home.refuses(replace, 2, "E-CONFIRM").await?;
    home.refuses("-C admin logout", 1, "not a session").await?;
    let shown = home.ctl("context show admin -o json").await?.json()?;
    ensure!(shown["token_id"] == token.id, "{shown}");
    home.ctl(&format!("{replace} --yes")).await?.ended(0)?;
    home.ctl("-C admin logout").await?.ended(0)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_end_with_the_access_of_their_creator() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(1)).await?;
    let (address, root) = (address(&cluster, "n1")?, cluster.local.token()?.ca_sha256);
    let create = async |with: &str| -> anyhow::Result<String> {
        let line = format!("--token {with} token create robot --role admin");
        Ok(cluster.does(&line).await?.trim().to_owned())
    };
    let status = |token: &str| format!("--token {token} status");
    for (name, end) in [
        ("ann", "-y user remove ann"),
        ("bob", "user set bob --role operator"),
        ("eve", "user set eve --enabled=false"),
    ] {
        let home = Workstation::new()?;
        let add = format!("user add {name} --role admin --password-file ~/plain");
        cluster.does(&home.expand(&add)).await?;
        let login = format!("login {address} -u {name} --password-file ~/plain --ca-sha256 {root}");
        home.ctl(&login).await?.ended(0)?;
        let own = home.ctl("token create own --role admin --ttl 365d").await?;
        let own = own.ended(0)?.out.trim().to_owned();
        let second = create(&own).await?;
        home.ctl(&format!("node add host-{name}")).await?.ended(0)?;
        home.ctl("logout").await?.ended(0)?;
        cluster.does(&status(&second)).await?;
        cluster.does(end).await?;
        for token in [own, second] {
            cluster.refuses(&status(&token), "E-TOKEN").await?;
        }
        ensure!(
            !cluster
                .does("node join-tokens list")
                .await?
                .contains("host-")
        );
    }

    // A token takes those that were created with it along, except the one that replaces it.
    let old = create(&cluster.local.token()?.line()).await?;
    let (new, other) = (create(&old).await?, create(&old).await?);
    let revoke = format!("-y --token {new} token revoke {old}");
    cluster.does(&revoke).await?;
    cluster.does(&status(&new)).await?;
    cluster.refuses(&status(&other), "E-TOKEN").await
}
