//! `clusterctl vm ssh`, and the defaults and hints of `vm create` that lead to a shell in the guest.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use proto::admin::vm_spec::Boot;
use proto::admin::{
    DiskBoot, NetworkListRequest, NicSpec, SessionGetRequest, TeamListRequest, TeamView, VmSpec,
    VmView,
};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::devices::{Profile, random_mac};
use super::find;
use crate::Context;
use crate::client::{CliError, Connection};

/// The first boot of a cloud image takes minutes on an emulated CPU.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
/// A forwarded port accepts connections even while the guest does not answer.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const SSH_PORT: u16 = 22;

/// `vm ssh`.
#[derive(Debug, clap::Args)]
pub(crate) struct SshArgs {
    /// The VM's name.
    name: String,
    /// The user in the guest. Default: the one from `vm create --user`.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Further options for `ssh`, and a command to run instead of a shell.
    #[arg(last = true, value_name = "ARGUMENTS")]
    arguments: Vec<String>,
}

pub(crate) async fn run(c: &Context, args: SshArgs) -> Result<ExitCode, CliError> {
    let (mut connection, name) = (c.connect().await?, &args.name);
    let timeout = if c.timeout_given {
        c.timeout
    } else {
        BOOT_TIMEOUT
    };
    let (deadline, mut has_waited) = (Instant::now() + timeout, false);
    let mut vm = find(&mut connection, name).await?;
    if let Some(Boot::SelfCheck(_)) = vm.spec.as_ref().and_then(|spec| spec.boot.as_ref()) {
        return Err(CliError::Local(format!(
            "{name} runs the test guest, which has no SSH server; to see its output: clusterctl vm console {name}"
        )));
    }
    let forwarded = forwarded_address(&mut connection, &vm).await;
    let address = loop {
        if vm.desired != "running" {
            return Err(CliError::Local(format!(
                "{name} is stopped; to start it: clusterctl vm start {name}"
            )));
        }
        if vm.spec.as_ref().is_none_or(|spec| spec.nics.is_empty()) {
            return Err(CliError::Local(format!(
                "{name} has no network interface; to add one: clusterctl vm set {name} --add-nic NETWORK"
            )));
        }
        let address = forwarded.or_else(|| reported_address(&vm));
        if let Some(address) = address
            && (c.no_wait || answers(address).await)
        {
            break address;
        }
        let awaited = match address {
            Some(address) => format!("an SSH server at {address}"),
            None => "an address from the guest agent".to_owned(),
        };
        if c.no_wait || Instant::now() > deadline {
            return Err(CliError::timed_out(format!(
                "{name} is {}, without {awaited}; see: clusterctl vm console {name}",
                vm.state()
            )));
        }
        if !std::mem::replace(&mut has_waited, true) {
            eprintln!("waiting for {awaited}; to watch the guest: clusterctl vm console {name}");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        // The node that answered may be the one that has just failed.
        match find(&mut connection, name).await {
            Ok(now) => vm = now,
            Err(error) if error.is_connection_error() => connection.open_again().await?,
            Err(error) => return Err(error),
        }
    };
    let mut ssh = Command::new("ssh");
    if let Some(user) = args.user.or_else(|| user_of(&vm)) {
        ssh.args(["-l", &user]);
    }
    ssh.args(["-p", &address.port().to_string(), &address.ip().to_string()]);
    let error = ssh.args(&args.arguments).exec();
    Err(CliError::Local(format!("cannot run ssh: {error}")))
}

async fn answers(address: SocketAddr) -> bool {
    let greeting = async { TcpStream::connect(address).await?.read_u8().await };
    let greeting: Result<std::io::Result<u8>, _> =
        tokio::time::timeout(GREETING_TIMEOUT, greeting).await;
    matches!(greeting, Ok(Ok(_)))
}

fn pc(spec: &VmSpec) -> Option<&DiskBoot> {
    match &spec.boot {
        Some(Boot::Disk(pc)) => Some(pc),
        _ => None,
    }
}

/// The NAT network of a local cluster. Other clusters have none, and some tokens may not list networks.
async fn nat_network(connection: &mut Connection) -> Option<String> {
    let reply = connection.api.network_list(NetworkListRequest::default());
    let mut networks = reply.await.ok()?.into_inner().networks.into_iter();
    Some(networks.find(|it| it.bridge == proto::nat::BRIDGE)?.name)
}

async fn forwarded_address(connection: &mut Connection, vm: &VmView) -> Option<SocketAddr> {
    let nics = &vm.spec.as_ref().filter(|spec| !spec.nics.is_empty())?.nics;
    let network = nat_network(connection).await?;
    let nic = nics.iter().find(|nic| nic.bridge == network)?;
    cluster_model::parse_mac(&nic.mac).map(proto::nat::ssh_address)
}

/// The guest chooses these addresses, so one of this host's own is not accepted.
fn reported_address(vm: &VmView) -> Option<SocketAddr> {
    let addresses = vm.addresses.iter();
    let mut addresses = addresses.filter_map(|text| text.parse::<IpAddr>().ok());
    let is_remote = |ip: &IpAddr| match ip.to_canonical() {
        ip if ip.is_loopback() || ip.is_unspecified() => false,
        IpAddr::V4(ip) => !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    };
    Some((addresses.find(is_remote)?, SSH_PORT).into())
}

/// The user that generated cloud-init data names, if that is safe to print in a command.
fn user_of(vm: &VmView) -> Option<String> {
    let user_data = &pc(vm.spec.as_ref()?)?.cloud_init.as_ref()?.user_data;
    let config: serde_json::Value =
        serde_json::from_str(user_data.strip_prefix("#cloud-config")?).ok()?;
    let is_plain = |name: &&str| {
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        !name.starts_with('-') && name.chars().all(is_allowed)
    };
    Some(config["user"]["name"].as_str().filter(is_plain)?.to_owned())
}

/// Returns the commands that log in to a guest on the NAT network.
pub(super) async fn hint(connection: &mut Connection, vm: &VmView) -> Option<String> {
    let address = forwarded_address(connection, vm).await?;
    let (name, port, ip) = (&vm.name, address.port(), address.ip());
    let (user, option) = user_of(vm).map_or(("USER".into(), " --user USER"), |user| (user, ""));
    Some(format!(
        "  to log in once it has booted: ssh -p {port} {user}@{ip}\n  to wait for that and log in: clusterctl vm ssh {name}{option}"
    ))
}

/// Returns the caller's teams, if it is limited to tags and the cluster knows teams.
async fn own_teams(connection: &mut Connection) -> Option<Vec<TeamView>> {
    let session = connection.sessions.session_get(SessionGetRequest {}).await;
    if session.ok()?.into_inner().tags.is_empty() {
        return None;
    }
    let reply = connection.quotas.team_list(TeamListRequest {}).await;
    Some(reply.ok()?.into_inner().teams)
}

fn may_use(teams: &[TeamView], network: &str) -> bool {
    let lists = teams.iter().filter_map(|it| it.lists.as_ref());
    teams.iter().all(|it| it.unrestricted)
        || lists.flat_map(|it| &it.networks).any(|it| it == network)
}

/// Connects a QEMU guest that has no NIC to the NAT network, if the cluster has one that the caller may use.
pub(super) async fn add_default_nic(connection: &mut Connection, spec: &mut VmSpec) {
    let os = pc(spec).map(DiskBoot::os).filter(|_| spec.nics.is_empty());
    if let Some(os) = os
        && let Some(bridge) = nat_network(connection).await
        && may_use(&own_teams(connection).await.unwrap_or_default(), &bridge)
    {
        spec.nics.push(NicSpec {
            bridge,
            mac: random_mac(),
            mac_generated: true,
            model: Profile::of(os).devices.1.into(),
            ..NicSpec::default()
        });
    }
}

/// Warns about a new VM that nobody may be able to log in to, or that cannot boot as requested.
pub(super) fn access_warning(
    name: &str,
    spec: &VmSpec,
    has_image: bool,
    wants_no_nic: bool,
) -> Option<String> {
    let (pc, lacks_nic) = (pc(spec)?, spec.nics.is_empty());
    let has_keys = pc.cloud_init.as_ref().is_some_and(|it| {
        let mut options = it.options.iter();
        it.user_data.contains("ssh_authorized_keys") || options.any(|it| !it.ssh_keys.is_empty())
    });
    let add_nic = format!("to add one: clusterctl vm set {name} --add-nic NETWORK");
    if lacks_nic && matches!(pc.network_boot(), "first" | "last") {
        Some(format!(
            "{name} has no network interface to boot from; {add_nic}"
        ))
    } else if has_image && pc.cloud_init.is_none() {
        Some(format!(
            "{name} gets no SSH key or password, and a cloud image has none of its own; to add a key: clusterctl vm set {name} --ssh-key FILE"
        ))
    } else if lacks_nic && !wants_no_nic && has_keys {
        Some(format!(
            "{name} has no network interface, so SSH cannot reach it; {add_nic}"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_guest_without_a_way_in_is_reported() {
        let key = json!({"user_data": "ssh_authorized_keys"});
        for (boot, nics, expected) in [
            (json!({}), json!([{}]), Some("no SSH key")),
            (json!({"cloud_init": key}), json!([]), Some("cannot reach")),
            (json!({"cloud_init": key}), json!([{}]), None),
            (json!({"network_boot": "last"}), json!([]), Some("to boot")),
        ] {
            let spec =
                json!({"boot": {"disk": boot}, "disks": [{"image": "debian"}], "nics": nics});
            let warning =
                access_warning("web", &serde_json::from_value(spec).unwrap(), true, false);
            assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
            let (warning, expected) = (warning.unwrap_or_default(), expected.unwrap_or_default());
            assert!(warning.contains(expected), "{warning}");
        }
    }

    #[test]
    fn a_guest_cannot_direct_ssh_to_this_host() {
        let addresses = [
            "127.0.0.1",
            "::ffff:127.0.0.1",
            "fe80::1",
            "-oX",
            "192.0.2.7",
        ];
        let vm = VmView {
            addresses: addresses.map(String::from).into(),
            ..VmView::default()
        };
        assert_eq!(reported_address(&vm), "192.0.2.7:22".parse().ok());
    }

    #[test]
    fn a_team_gets_a_default_nic_only_on_a_listed_network() {
        let mut teams = [TeamView::default()];
        assert!(may_use(&[], "nat") && !may_use(&teams, "nat"));
        teams[0].lists.get_or_insert_default().networks = vec!["nat".into()];
        assert!(may_use(&teams, "nat"));
    }
}
