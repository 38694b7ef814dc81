//! Sign-in with the accounts of Samba's domain controller. Provisioning is slow, so all scenarios share one domain.

use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use clusterctl::client::{Connection, Endpoint, change};
use host_util::testing::wait_until;
use proto::admin::accounts_client::AccountsClient;
use proto::admin::authentication_client::AuthenticationClient;
use proto::admin::{
    DirectoryCheckRequest, DirectorySetRequest, DirectorySettings, GroupAccess, PasswordProof,
    SessionGetRequest, SignInReply, SignInRequest, UserAddRequest,
};
use test_servers::host::isolated;
use test_servers::samba::{Directory, PASSWORD};
use tests::cluster::{Leases, Setup, TestCluster};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::members::wipe_and_rejoin;
use super::{alert, alert_ends, followers, status};

const ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// Nothing listens there in the test's namespace.
const DEAD_SERVER: &str = "ldaps://127.0.0.2";
const ALERT: &str = "part-failing";

#[test]
fn people_sign_in_with_domain_accounts() -> anyhow::Result<()> {
    if let Some(why) = Directory::missing() {
        host_util::skip!("people_sign_in_with_domain_accounts", "{why}");
        return Ok(());
    }
    isolated(|| {
        // The cluster starts later, so that provisioning cannot starve its leases.
        let directory = Directory::start(ADDRESS);
        tokio::runtime::Runtime::new()?.block_on(async {
            let mut site = Site::start(directory).await?;
            settings_are_tested_first(&site).await?;
            every_form_of_a_name_is_one_person(&site).await?;
            groups_give_roles_and_tags(&site).await?;
            wrong_proofs_are_refused(&site).await?;
            changed_accounts_lose_their_sessions(&site).await?;
            a_former_admin_loses_the_tokens_they_created(&site).await?;
            a_later_group_of_the_same_name_gives_no_access(&site).await?;
            the_service_account_is_never_tried(&site).await?;
            administrators_see_why_a_password_fails(&site).await?;
            a_wrong_service_password_is_tried_once(&site).await?;
            sign_in_survives_the_leader(&mut site).await?;
            local_users_and_sessions_survive_the_directory(&mut site).await
        })
    })
}

async fn settings_are_tested_first(site: &Site) -> anyhow::Result<()> {
    let refusal = async |settings: DirectorySettings, password: Option<&str>| {
        let refusal = site.set(settings, password, false).await.err();
        anyhow::Ok(refusal.context("accepted")?.message().to_owned())
    };
    let mut untrusted = site.settings();
    untrusted.ca_pem = rcgen::generate_simple_self_signed(["other".to_owned()])?
        .cert
        .pem();
    let message = refusal(untrusted, Some(PASSWORD)).await?;
    ensure!(
        message.matches("invalid peer certificate").count() == 2,
        "{message}"
    );

    let mut misspelt = site.settings();
    misspelt.groups.push(group("Shpo", "viewer", &[]));
    let message = refusal(misspelt, Some(PASSWORD)).await?;
    ensure!(message.contains("`Shpo` does not exist"), "{message}");

    site.set(site.settings(), Some(PASSWORD), false).await?;
    let mut moved = site.settings();
    moved.servers.push("ldaps://127.0.0.3".into());
    let message = refusal(moved, None).await?;
    ensure!(message.starts_with("bind_password:"), "{message}");

    let request = DirectoryCheckRequest { user: "ann".into() };
    let check = site.accounts().directory_check(request).await?.into_inner();
    let working = check.servers.iter().map(|it| it.problem.is_empty());
    ensure!(working.eq([false, true, true]), "{check:?}");
    let ann = check.user.context("ann")?;
    ensure!(
        ann.role == "admin" && ann.groups == ["Baton Admins"],
        "{ann:?}"
    );
    Ok(())
}

async fn every_form_of_a_name_is_one_person(site: &Site) -> anyhow::Result<()> {
    for name in [
        "ANN",
        "baton\\ann",
        "ann@baton.test",
        "ann.lee@example.test",
    ] {
        let session = site.sign_in(name, PASSWORD).await.context(name)?.session;
        let session = session.context("a session")?;
        ensure!(
            session.user == "ldap-ann" && session.role == "admin",
            "{name}: {session:?}"
        );
    }
    Ok(())
}

async fn groups_give_roles_and_tags(site: &Site) -> anyhow::Result<()> {
    let dora = site.sign_in("dora(ext)", PASSWORD).await?.session;
    let dora = dora.context("a session")?;
    ensure!(dora.role == "operator" && dora.tags == ["shop"], "{dora:?}");
    site.refuses("carl", PASSWORD, "E-SIGNIN").await?;

    let mut everyone = site.settings();
    everyone
        .groups
        .push(group("BATON\\Domain Users", "viewer", &[]));
    site.set(everyone, None, false).await?;
    let carl = site.sign_in("carl", PASSWORD).await?.session;
    ensure!(carl.is_some_and(|it| it.role == "viewer"));
    Ok(())
}

async fn wrong_proofs_are_refused(site: &Site) -> anyhow::Result<()> {
    for name in [
        "*",
        "an*",
        "ann)(cn=*",
        "ann\0x",
        "OTHER\\ann",
        "ann@other.test",
    ] {
        site.refuses(name, PASSWORD, "E-SIGNIN").await?;
    }
    for password in ["", "\0", "wrong"] {
        site.refuses("carl", password, "E-SIGNIN").await?;
    }
    // Two of the servers are this controller, which saw only the last password.
    ensure!(site.directory.bad_attempts("carl") == 1);
    Ok(())
}

async fn changed_accounts_lose_their_sessions(site: &Site) -> anyhow::Result<()> {
    let ann = site.sign_in("ann", PASSWORD).await?.token;
    let bob = site.sign_in("bob", PASSWORD).await?.token;
    let carl = site.sign_in("carl", PASSWORD).await?.token;
    site.directory.tool(&["user", "disable", "bob"]);
    site.refuses("bob", PASSWORD, "E-SIGNIN").await?;
    // This takes Carl's role away, and starts a recheck at once.
    site.set(site.settings(), None, false).await?;
    for token in [&bob, &carl] {
        let has_ended = async || Ok((!site.is_valid(token).await?).then_some(()));
        wait_until("the session's end", has_ended).await?;
    }
    ensure!(site.is_valid(&ann).await?);
    Ok(())
}

async fn a_former_admin_loses_the_tokens_they_created(site: &Site) -> anyhow::Result<()> {
    site.directory.tool(&["user", "create", "fay", PASSWORD]);
    (site.directory).tool(&["group", "addmembers", "Baton Admins", "fay"]);
    let create = async |user: &str| {
        let session = site.sign_in(user, PASSWORD).await?.token;
        let line = format!("--token {session} token create robot --role admin");
        anyhow::Ok(site.cluster.does(&line).await?.trim().to_owned())
    };
    let (of_ann, of_fay) = (create("ann").await?, create("fay").await?);
    (site.directory).tool(&["group", "removemembers", "Baton Admins", "fay"]);
    // A change of the settings starts a recheck at once.
    let mut settings = site.settings();
    settings.groups.reverse();
    site.set(settings, None, false).await?;
    let has_ended = async || Ok((!site.is_valid(&of_fay).await?).then_some(()));
    wait_until("the token's end", has_ended).await?;
    ensure!(site.is_valid(&of_ann).await?);
    Ok(())
}

async fn a_later_group_of_the_same_name_gives_no_access(site: &Site) -> anyhow::Result<()> {
    let with_night = || {
        let mut settings = site.settings();
        settings.groups.push(group("Night", "admin", &[]));
        settings
    };
    site.directory.tool(&["group", "add", "Night"]);
    site.set(with_night(), None, false).await?;
    site.directory.tool(&["group", "delete", "Night"]);
    site.directory.tool(&["group", "add", "Night"]);
    (site.directory).tool(&["group", "addmembers", "Night", "carl"]);
    site.refuses("carl", PASSWORD, "E-SIGNIN").await?;
    let refusal = site.set(with_night(), None, false).await.err();
    ensure!(refusal.is_some_and(|it| it.message().contains("was replaced")));
    site.set(site.settings(), None, false).await?;
    site.set(with_night(), None, false).await?;
    site.sign_in("carl", PASSWORD).await?;
    Ok(site.set(site.settings(), None, false).await?)
}

async fn the_service_account_is_never_tried(site: &Site) -> anyhow::Result<()> {
    for (bind_user, login) in [
        (Directory::BIND_USER, "reader@baton.test"),
        ("BATON\\reader", "reader@baton.test"),
        ("cn=reader,cn=users,dc=baton,dc=test", "BATON\\reader"),
        ("ann.lee@example.test", "BATON\\ann"),
    ] {
        let mut settings = site.settings();
        settings.bind_user = bind_user.into();
        settings.user_attribute = "userPrincipalName".into();
        settings.groups.push(group("Domain Users", "viewer", &[]));
        site.set(settings, Some(PASSWORD), false).await?;
        site.refuses(login, PASSWORD, "E-SIGNIN").await?;
        site.sign_in("carl@baton.test", PASSWORD).await?;
    }
    Ok(site.set(site.settings(), Some(PASSWORD), false).await?)
}

async fn administrators_see_why_a_password_fails(site: &Site) -> anyhow::Result<()> {
    let directory = &site.directory;
    directory.tool(&[
        "user",
        "create",
        "eve",
        PASSWORD,
        "--must-change-at-next-login",
    ]);
    directory.tool(&["group", "addmembers", "Shop", "eve,carl"]);
    directory.tool(&["group", "addmembers", "Protected Users", "carl"]);
    for (user, problem, audited) in [
        ("eve", "was reset", "was reset"),
        ("carl", "Protected Users", "data 52f"),
    ] {
        let request = DirectoryCheckRequest { user: user.into() };
        let check = site.accounts().directory_check(request).await?.into_inner();
        let found = check.user.context(user)?;
        ensure!(
            found.role.is_empty() && found.problem.contains(problem),
            "{found:?}"
        );
        let refusal = site.refuses(user, PASSWORD, "E-SIGNIN").await?;
        ensure!(!refusal.message().contains(audited), "{refusal:?}");
        let is_audited = async || {
            let audit = site.cluster.does("audit --kind refusal -o json").await?;
            Ok(audit.contains(audited).then_some(()))
        };
        wait_until("the cause in the audit log", is_audited).await?;
    }
    Ok(())
}

async fn a_wrong_service_password_is_tried_once(site: &Site) -> anyhow::Result<()> {
    site.set(site.settings(), Some("wrong"), true).await?;
    let attempts = (0..4).map(|_| site.refuses("ann", PASSWORD, "E-PROVIDER"));
    futures::future::try_join_all(attempts).await?;
    // Other changes of the state must not end the pause.
    for user in ["one", "two"] {
        let create = format!("token create {user} --role viewer");
        site.cluster.does(&create).await?;
        site.refuses("ann", PASSWORD, "E-PROVIDER").await?;
    }
    let text = alert(&site.cluster, ALERT).await?;
    ensure!(text.contains("refused bind_user"), "{text}");
    // A bind under the former settings may have reset the count.
    ensure!(site.directory.bad_attempts("reader") <= 1);

    let mut bare = site.settings();
    bare.bind_user = "reader".into();
    site.set(bare, Some(PASSWORD), false).await?;
    alert_ends(&site.cluster, ALERT).await
}

async fn sign_in_survives_the_leader(site: &mut Site) -> anyhow::Result<()> {
    let before = site.sign_in("ann", PASSWORD).await?.token;
    let leader = site.cluster.local.index_of(&site.cluster.leader().await?)?;
    site.cluster.local.kill_node(leader);
    let signs_in = async || Ok(Some(site.sign_in("ann", PASSWORD).await?.token));
    let after = wait_until("a sign-in", signs_in).await?;
    ensure!(site.is_valid(&before).await? && site.is_valid(&after).await?);
    Ok(())
}

async fn local_users_and_sessions_survive_the_directory(site: &mut Site) -> anyhow::Result<()> {
    const LOCAL_PASSWORD: &str = "correct horse battery";
    let ann = site.sign_in("ann", PASSWORD).await?.token;
    site.directory.stop();
    let refusal = site.refuses("ann", PASSWORD, "E-PROVIDER").await?;
    ensure!(!refusal.message().contains("127.0.0."), "{refusal:?}");

    let request = UserAddRequest {
        change: Some(change(None, "test")),
        name: "rescue".into(),
        role: "admin".into(),
        password: LOCAL_PASSWORD.into(),
        ..UserAddRequest::default()
    };
    site.accounts().user_add(request).await?;
    site.sign_in("rescue", LOCAL_PASSWORD).await?;

    site.set(site.settings(), Some(PASSWORD), true).await?;
    let text = alert(&site.cluster, ALERT).await?;
    ensure!(text.contains("cannot connect"), "{text}");
    ensure!(site.is_valid(&ann).await?);
    Ok(())
}

/// Three voters and a learner, through which everyone signs in.
struct Site {
    cluster: TestCluster,
    directory: Directory,
    learner: usize,
}

impl Site {
    async fn start(directory: Directory) -> anyhow::Result<Site> {
        let mut cluster = TestCluster::start(Setup::new(4, Leases::Short)).await?;
        let learner = followers(&cluster).await?.1.pop().context("a follower")?;
        wipe_and_rejoin(&mut cluster, &learner, "learner").await?;
        let has_voters = async || {
            let status = status(&cluster).await?;
            Ok((status["voters"].as_array().map(Vec::len) == Some(3)).then_some(()))
        };
        wait_until("three voters", has_voters).await?;
        Ok(Site {
            learner: cluster.local.index_of(&learner)?,
            cluster,
            directory,
        })
    }

    fn settings(&self) -> DirectorySettings {
        DirectorySettings {
            servers: vec![
                DEAD_SERVER.into(),
                format!("ldap://{ADDRESS}"),
                self.directory.url(),
            ],
            ca_pem: self.directory.ca_pem().into(),
            bind_user: Directory::BIND_USER.into(),
            groups: vec![
                group("Baton Admins", "admin", &[]),
                group("CN=Shop,CN=Users,DC=baton,DC=test", "operator", &["shop"]),
            ],
            ..DirectorySettings::default()
        }
    }

    fn socket(&self, at: usize) -> Channel {
        proto::unix::channel(self.cluster.local.nodes[at].folder.join("clusterd.sock"))
    }

    /// Connects to a running voter.
    fn accounts(&self) -> AccountsClient<Channel> {
        let voter = self.cluster.local.nodes.iter().position(|it| it.pid != 0);
        AccountsClient::new(self.socket(voter.unwrap_or_default()))
    }

    async fn set(
        &self,
        settings: DirectorySettings,
        password: Option<&str>,
        skip_check: bool,
    ) -> Result<(), Status> {
        let mut change = change(None, "test");
        change.clear.push(proto::update::ALL.into());
        let request = DirectorySetRequest {
            change: Some(change),
            directory: Some(settings),
            bind_password: password.map(str::to_owned),
            skip_check,
        };
        self.accounts().directory_set(request).await.map(drop)
    }

    async fn sign_in(&self, user: &str, password: &str) -> Result<SignInReply, Status> {
        let request = SignInRequest {
            password: Some(PasswordProof {
                user: user.into(),
                password: password.into(),
                ..PasswordProof::default()
            }),
            ..SignInRequest::default()
        };
        let mut client = AuthenticationClient::new(self.socket(self.learner));
        Ok(client.sign_in(request).await?.into_inner())
    }

    async fn refuses(&self, user: &str, password: &str, code: &str) -> anyhow::Result<Status> {
        let refusal = self.sign_in(user, password).await.err();
        let refusal = refusal.with_context(|| format!("{user:?} signed in with {password:?}"))?;
        let found = refusal.metadata().get("baton-code");
        ensure!(found.is_some_and(|it| it == code), "{user:?}: {refusal:?}");
        Ok(refusal)
    }

    async fn is_valid(&self, token: &str) -> anyhow::Result<bool> {
        let endpoint = Endpoint {
            token: Some(clusterctl::client::token(token)?),
            ..self.cluster.local.endpoint(self.learner)?
        };
        let mut connection = Connection::open(&endpoint).await?;
        match connection.sessions.session_get(SessionGetRequest {}).await {
            Ok(_) => Ok(true),
            Err(refusal) if refusal.code() == Code::Unauthenticated => Ok(false),
            Err(failure) => Err(failure.into()),
        }
    }
}

fn group(name: &str, role: &str, tags: &[&str]) -> GroupAccess {
    GroupAccess {
        group: name.into(),
        role: role.into(),
        tags: tags.iter().map(|it| (*it).to_owned()).collect(),
    }
}
