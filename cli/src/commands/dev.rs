//! `clusterctl dev`: runs a test cluster on this host, and simulates node failures.

mod lun;

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use proto::admin::admin_client::AdminClient;
use proto::admin::{NodeListRequest, NodeView};
use proto::token::AccessToken;

use crate::Context;
use crate::client::CliError;
use crate::contexts::{self, Contexts, Entry};
use crate::local::{API_PORT, LocalCluster, Member, NFS_PORT, NODES_MAX, Plan};
use crate::output::{self, Format};

/// Subcommands of `dev`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local cluster with nodes n1, n2 and so on, an NFS server, the volume vol-a and the network nat.
    #[command(after_help = "Examples:
  clusterctl dev up
  clusterctl dev up --nodes 5 --fast")]
    Up {
        /// Number of nodes.
        #[arg(long, default_value_t = 3)]
        nodes: u8,
        /// Memory that each node offers to VMs, in MiB.
        #[arg(long, default_value_t = 4096, value_parser = super::vm::parse_mib)]
        memory_mib: u64,
        /// Number of CPUs that each node offers to VMs.
        #[arg(long, default_value_t = 4)]
        cpus: u32,
        /// Declare a node lost after 2.8 s instead of 4 s.
        #[arg(long)]
        fast: bool,
        /// The cluster's directory, which must be new or empty. Clusters in different directories run side by side.
        #[arg(long = "dir", value_name = "DIRECTORY", default_value_os_t = Plan::default_folder())]
        folder: PathBuf,
        /// Also add the volume `san`: a sparse file of this size, used as a shared LUN. A file has no fence.
        #[arg(long = "lun", value_name = "SIZE", value_parser = lun::parse_size)]
        lun_mib: Option<u64>,
    },
    /// Stop and delete the local cluster and all its VMs. Files that you added to its directory stay.
    Down {
        /// The cluster's directory.
        #[arg(long = "dir", value_name = "DIRECTORY", default_value_os_t = Plan::default_folder())]
        folder: PathBuf,
    },
    /// Simulate a power failure: send SIGKILL to a node's clusterd, storage broker and VMM
    /// processes.
    Kill {
        /// The node's name, such as n1.
        node: String,
        /// Kill only clusterd; the node's VMs keep running.
        #[arg(long)]
        clusterd: bool,
        /// The cluster's directory.
        #[arg(long = "dir", value_name = "DIRECTORY", default_value_os_t = Plan::default_folder())]
        folder: PathBuf,
    },
    /// Restart a killed node.
    Start {
        /// The node's name, such as n1.
        node: String,
        /// The cluster's directory.
        #[arg(long = "dir", value_name = "DIRECTORY", default_value_os_t = Plan::default_folder())]
        folder: PathBuf,
    },
}

/// Bound during `dev up`, so that two of them at once choose different subnets.
const RESERVATION_PORT: u16 = API_PORT - 1;

/// A node that takes longer to list the nodes is skipped, because a hung node must remain killable.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Gives the plan the first subnet 127.42.N.0/24 that no cluster uses. It is reserved until the result is dropped.
fn reserve_subnet(plan: &mut Plan) -> Result<TcpListener, CliError> {
    let mut cause = String::new();
    for third in 0..=u8::MAX {
        plan.subnet = [127, 42, third];
        let reserve = || -> std::io::Result<TcpListener> {
            let reservation = TcpListener::bind((plan.ip(0), RESERVATION_PORT))?;
            TcpListener::bind((plan.ip(0), NFS_PORT))?;
            for node in 1..=NODES_MAX {
                TcpListener::bind((plan.ip(node), API_PORT))?;
            }
            Ok(reservation)
        };
        match reserve() {
            Ok(reservation) => return Ok(reservation),
            Err(error) => cause = error.to_string(),
        }
    }
    Err(CliError::Local(format!(
        "no address in 127.42.0.0/16 is free ({cause}); does a service listen on port {NFS_PORT} or {API_PORT} of all addresses?"
    )))
}

/// The cluster's context: `dev`, then `dev-2`, and so on.
fn context_name(plan: &Plan) -> String {
    match plan.subnet[2] {
        0 => "dev".into(),
        third => format!("dev-{}", u16::from(third) + 1),
    }
}

/// Saves the cluster as a context. Returns the option that selects it, which is empty for the current context.
fn save_context(cluster: &LocalCluster) -> Result<String, CliError> {
    let name = &context_name(&cluster.plan);
    let path = contexts::path()?;
    let mut contexts = Contexts::load(&path)?;
    if let Some(entry) = contexts.contexts.get(name).filter(|entry| !is_local(entry)) {
        return Err(CliError::Local(format!(
            "context {name} already exists, and belongs to another cluster ({})",
            entry.servers
        )));
    }
    contexts.put(name, Entry::of(&cluster.endpoint_of_all()?));
    contexts.save(&path)?;
    Ok(if contexts.current.as_deref() == Some(name) {
        String::new()
    } else {
        format!(" -C {name}")
    })
}

/// Whether a context points to this host, like one that an earlier `dev up` left behind.
fn is_local(entry: &Entry) -> bool {
    entry
        .servers
        .split(',')
        .all(|server| server.trim().starts_with("127."))
}

/// Removes the context if it has this cluster's token.
fn remove_context(name: &str, token: Option<&AccessToken>) -> Result<(), CliError> {
    let path = contexts::path()?;
    let mut contexts = Contexts::load(&path)?;
    let kept = contexts.contexts.get(name).map(Entry::access);
    if let Some(Ok(Some(kept))) = kept
        && Some(&kept) == token
    {
        contexts.remove(name);
        contexts.save(&path)?;
    }
    Ok(())
}

/// The address of the first node's web console.
fn console(cluster: &LocalCluster) -> String {
    format!("https://{}/", cluster.nodes[0].address)
}

/// The cluster without its secrets.
fn public_json(cluster: &LocalCluster, kept: bool) -> serde_json::Value {
    serde_json::json!({
        "plan": cluster.plan,
        "nodes": cluster.nodes,
        "nfs": cluster.nfs,
        "console": console(cluster),
        "context": kept.then(|| context_name(&cluster.plan)),
    })
}

fn summary_text(nodes: u8, cluster: &LocalCluster, ask: Result<String, CliError>) -> String {
    let (name, folder) = (context_name(&cluster.plan), cluster.plan.folder_option());
    let (how, with) = match ask.as_deref() {
        Ok("") => (
            format!("it is the current context, {name}: clusterctl status"),
            "",
        ),
        Ok(with) => (
            format!("the context is {name}: clusterctl{with} status"),
            with,
        ),
        Err(error) => (
            format!(
                "cannot save a context ({error})\n  export CLUSTERCTL_SERVER={}",
                cluster.nodes[0].folder.join("clusterd.sock").display()
            ),
            "",
        ),
    };
    let how = format!(
        "{how}\n  the web console is at {}; to sign in: clusterctl{with} ui",
        console(cluster)
    );
    let guests = match host_util::guests::kvm() {
        Ok(_) => "",
        Err(_) => {
            "\n  /dev/kvm cannot be opened: test guests run in user mode, which is only for evaluation"
        }
    };
    if nodes == 1 {
        return format!(
            "✔ 1 node is up; all connections use TLS 1.3{guests}\n  {how}\n  clusterctl{with} vm create web-1 --self-check --disk vol-a:64MiB\n  clusterctl dev down{folder}"
        );
    }
    format!(
        "✔ {nodes} nodes are up; all connections use TLS 1.3{guests}\n  {how}\n  clusterctl{with} vm create web-1 --self-check --disk vol-a:64MiB\n  clusterctl{with} migrate web-1\n  clusterctl dev kill n2{folder}      (then: clusterctl{with} events -f)\n  clusterctl dev down{folder}"
    )
}

/// Returns the index of the named node. Updates the members' names first, so that they are known while all nodes are down.
async fn locate(cluster: &mut LocalCluster, name: &str) -> Result<usize, CliError> {
    let mut listed = None;
    for member in cluster.nodes.iter().filter(|member| member.pid != 0) {
        listed = nodes_known_to(member).await;
        if listed.is_some() {
            break;
        }
    }
    adopt_names(cluster, &listed.unwrap_or_default());
    // A node also answers to its first name, which its directory keeps, unless another node has taken that name.
    cluster.index_of(name).or_else(|unknown| {
        let has_folder = |member: &Member| member.folder.file_name() == Some(name.as_ref());
        cluster.nodes.iter().position(has_folder).ok_or(unknown)
    })
}

/// Returns a member's last known list of nodes, which needs no quorum, or `None` if the member does not answer.
async fn nodes_known_to(member: &Member) -> Option<Vec<NodeView>> {
    let mut api = AdminClient::new(proto::unix::channel(member.folder.join("clusterd.sock")));
    let mut request = tonic::Request::new(NodeListRequest::default());
    request
        .metadata_mut()
        .insert(proto::confirm::STALE_OK, 1.into());
    let reply = tokio::time::timeout(LIST_TIMEOUT, api.node_list(request)).await;
    Some(reply.ok()?.ok()?.into_inner().nodes)
}

/// Gives each member the name of the node at its address.
fn adopt_names(cluster: &mut LocalCluster, nodes: &[NodeView]) {
    for member in &mut cluster.nodes {
        let address = member.address.to_string();
        if let Some(node) = nodes.iter().find(|node| node.address == address) {
            member.name.clone_from(&node.name);
        }
    }
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Up {
            nodes,
            memory_mib,
            cpus,
            fast,
            folder,
            lun_mib,
        } => {
            let mut plan = Plan {
                folder: std::path::absolute(folder)?,
                memory_mib,
                cpus,
                fast,
                nfs_tls: true,
                ..Plan::default()
            };
            let _reservation = reserve_subnet(&mut plan)?;
            plan.claim_folder()?;
            let mut cluster = LocalCluster::up(plan, nodes, |step| eprintln!("  {step}")).await?;
            let ask = save_context(&cluster);
            cluster.add_nat(c.change_of("nat")).await?;
            eprintln!("  network nat: DHCP and NAT for guests, with SSH forwarded from loopback");
            if let Some(size_mib) = lun_mib {
                lun::add(c, &mut cluster, size_mib).await?;
            }
            match c.output {
                Format::Json => output::json(&public_json(&cluster, ask.is_ok()))?,
                Format::Table => output::text(summary_text(nodes, &cluster, ask))?,
            }
        }
        Command::Down { folder } => {
            let cluster = LocalCluster::load(&folder)?;
            cluster.require_folder(&folder)?;
            let (name, token) = (context_name(&cluster.plan), cluster.token().ok());
            cluster.down()?;
            if let Err(error) = remove_context(&name, token.as_ref()) {
                eprintln!("note: cannot remove context {name}: {error}");
            }
            if c.output == Format::Table {
                output::text("✔ stopped and removed")?;
            }
        }
        Command::Kill {
            node,
            clusterd,
            folder,
        } => {
            let mut cluster = LocalCluster::load(&folder)?;
            let at = locate(&mut cluster, &node).await?;
            if clusterd {
                cluster.kill_clusterd(at);
            } else {
                cluster.kill_node(at);
            }
            cluster.save()?;
            if c.output == Format::Table {
                output::text(format!(
                    "✔ killed {node}; watch: clusterctl -C {} events -f; to restart it: clusterctl dev start {node}{}",
                    context_name(&cluster.plan),
                    cluster.plan.folder_option()
                ))?;
            }
        }
        Command::Start { node, folder } => {
            let mut cluster = LocalCluster::load(&folder)?;
            let at = locate(&mut cluster, &node).await?;
            cluster.start_node(at)?;
            // Record the process even if it never answers, so that `dev kill` finds it.
            cluster.save()?;
            cluster.connect(at).await?;
            if c.output == Format::Table {
                output::text(format!("✔ started {node}"))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proto::token::Secret;

    use super::*;
    use crate::client::Endpoint;

    fn cluster() -> LocalCluster {
        let member = |name: &str| Member {
            name: name.into(),
            address: SocketAddr::from(([127, 42, 0, 11], API_PORT)),
            folder: PathBuf::from("/x").join(name),
            pid: 0,
        };
        LocalCluster {
            plan: Plan::default(),
            nodes: vec![member("n1")],
            nfs: member("nfs"),
            access_token: Some(Secret::from_text("BT1.hidden")),
            recovery_key: Some(Secret::from_text("RECOVER-ME")),
        }
    }

    #[tokio::test]
    async fn renamed_node_is_found_by_its_current_and_first_name() {
        let mut cluster = cluster();
        cluster.nodes.push(Member {
            name: "n2".into(),
            address: SocketAddr::from(([127, 42, 0, 12], API_PORT)),
            folder: PathBuf::from("/x/n2"),
            pid: 0,
        });
        let node = |last: u8, name: &str| NodeView {
            name: name.into(),
            address: format!("127.42.0.{last}:{API_PORT}"),
            ..NodeView::default()
        };
        adopt_names(&mut cluster, &[node(12, "rack2")]);
        for (name, at) in [("rack2", 1), ("n2", 1), ("n1", 0)] {
            assert_eq!(locate(&mut cluster, name).await.ok(), Some(at), "{name}");
        }
        adopt_names(&mut cluster, &[node(11, "rack1"), node(12, "n1")]);
        assert_eq!(locate(&mut cluster, "n1").await.ok(), Some(1));
        let unknown = locate(&mut cluster, "rack2").await.unwrap_err();
        assert!(unknown.to_string().contains("rack1, n1"), "{unknown}");
    }

    #[test]
    fn output_contains_no_secret() {
        let json = public_json(&cluster(), true).to_string();
        assert!(json.contains("127.42.0.11:7440"), "{json}");
        for text in [json, summary_text(1, &cluster(), Ok(" -C dev".into()))] {
            assert!(
                !text.contains("hidden") && !text.contains("RECOVER"),
                "{text}"
            );
        }
    }

    #[test]
    fn hints_name_only_a_non_current_context() {
        assert!(summary_text(1, &cluster(), Ok(String::new())).contains("clusterctl vm create"));
        assert!(
            summary_text(1, &cluster(), Ok(" -C dev".into()))
                .contains("clusterctl -C dev vm create")
        );
        let unkept = summary_text(1, &cluster(), Err(CliError::Local("no home".into())));
        assert!(
            unkept.contains("CLUSTERCTL_SERVER=/x/n1/clusterd.sock"),
            "{unkept}"
        );
    }

    #[test]
    fn remote_context_is_not_local() {
        let entry = |servers: &str| {
            Entry::of(&Endpoint {
                servers: servers.into(),
                token: None,
            })
        };
        assert!(is_local(&entry("127.42.0.11:7440, 127.42.0.12:7440")));
        assert!(!is_local(&entry("127.42.0.11:7440,10.0.0.1:7440")));
        assert!(!is_local(&entry("dev.example.org:7440")));
    }
}
