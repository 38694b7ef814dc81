//! Creates, migrates and observes a test cluster's VMs.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clusterctl::client::change;
use host_util::testing::wait_until;
use proto::admin::{
    GuestView, MigrationListRequest, MigrationState, MigrationView, VmCreateRequest, VmListRequest,
    VmMigrateRequest, VmStartRequest, VmState, VmStopRequest, VmView,
};
use serde_json::json;
use vmm::builtin::devices::selfcheck::witness;

use super::TestCluster;

/// Words from alerts, events and errors that are also valid names.
const DECOY_WORDS: [&str; 6] = ["a", "backup", "cluster", "failed", "node", "vm"];

/// A VM that runs the self-checking guest.
#[derive(Clone, Debug)]
pub struct TestVm {
    pub name: String,
    pub memory_mib: u64,
    /// The memory that the guest rewrites and verifies.
    pub working_set_mib: u32,
    pub dirty_mib_s: u32,
    /// 0 means no disk.
    pub disk_bytes: u64,
    pub volume: String,
    /// VMs with a higher priority start first.
    pub priority: u16,
}

impl TestVm {
    /// A small VM with one disk.
    pub fn small(name: &str) -> TestVm {
        TestVm {
            name: name.into(),
            memory_mib: 128,
            working_set_mib: 32,
            dirty_mib_s: 10,
            disk_bytes: 16 << 20,
            volume: "vol-a".into(),
            priority: 500,
        }
    }
}

impl TestCluster {
    pub fn witness_path(&self, vm: &str) -> PathBuf {
        self.witnesses.join(vm)
    }

    /// Returns the highest block number that the guest has flushed.
    pub fn witness(&self, vm: &str) -> anyhow::Result<u64> {
        let path = self.witness_path(vm);
        if !path.exists() {
            return Ok(0);
        }
        let text = std::fs::read_to_string(path)?;
        Ok(text
            .lines()
            .filter_map(|line| {
                line.strip_prefix("flushed ")?
                    .split(' ')
                    .next()?
                    .parse()
                    .ok()
            })
            .max()
            .unwrap_or(0))
    }

    /// Checks that every boot of the VM found all blocks that were flushed before it.
    pub fn no_loss(&self, vm: &str) -> anyhow::Result<()> {
        let events = witness::read(&self.witness_path(vm))?;
        let losses = witness::losses(&events);
        ensure!(losses.is_empty(), "{vm}: {losses:?}");
        Ok(())
    }

    /// Creates a VM and waits until its guest makes progress.
    pub async fn create(&self, machine: &TestVm) -> anyhow::Result<VmView> {
        self.create_on(machine, None).await
    }

    /// Like [`TestCluster::create`], but starts the VM on `node`.
    pub async fn create_on(&self, machine: &TestVm, node: Option<&str>) -> anyhow::Result<VmView> {
        let mut api = self.api().await?;
        let disks = if machine.disk_bytes == 0 {
            json!([])
        } else {
            json!([{ "volume": machine.volume, "path": format!("{}.raw", machine.name), "size_bytes": machine.disk_bytes }])
        };
        let spec = json!({
            "vcpus": 1,
            "memory_mib": machine.memory_mib,
            "boot": { "self-check": { "working_set_mib": machine.working_set_mib, "dirty_mib_s": machine.dirty_mib_s, "overwrite_disks": true } },
            "disks": disks,
            "priority": machine.priority,
            "witness": self.witnesses.join(&machine.name),
        });
        let request = VmCreateRequest {
            change: Some(change(None, "test")),
            name: machine.name.clone(),
            spec: Some(serde_json::from_value(spec)?),
            start: node.is_none(),
        };
        api.api.vm_create(request).await?;
        if let Some(node) = node {
            let request = VmStartRequest {
                change: Some(change(None, "test")),
                name: machine.name.clone(),
                node: node.into(),
                skip_admission: false,
            };
            api.api.vm_start(request).await?;
        }
        self.wait_running(&machine.name).await?;
        self.wait_progress(&machine.name).await?;
        self.vm(&machine.name).await
    }

    /// Gives another team stopped VMs that are named after common words, and after the ID and UUID of every VM.
    pub async fn add_decoys(&self) -> anyhow::Result<()> {
        let mut api = self.api().await?;
        let mut names = Vec::from(DECOY_WORDS.map(String::from));
        let listed = api.api.vm_list(VmListRequest::default()).await?;
        for vm in listed.into_inner().vms {
            names.push(format!("vm-{}", vm.id));
            names.extend(vm.spec.and_then(|spec| spec.uuid));
        }
        let spec = json!({
            "vcpus": 1,
            "memory_mib": 32,
            "boot": { "self-check": { "working_set_mib": 1 } },
            "tags": ["decoy"],
        });
        for name in names {
            let request = VmCreateRequest {
                change: Some(change(None, "test")),
                name,
                spec: Some(serde_json::from_value(spec.clone())?),
                start: false,
            };
            api.api.vm_create(request).await?;
        }
        Ok(())
    }

    pub async fn vm(&self, name: &str) -> anyhow::Result<VmView> {
        let mut api = self.api().await?;
        let list = api
            .api
            .vm_list(VmListRequest {
                name: name.into(),
                ..Default::default()
            })
            .await?
            .into_inner()
            .vms;
        list.into_iter()
            .next()
            .with_context(|| format!("no machine {name}"))
    }

    /// Migrates a VM and returns the result, which may be an abort.
    pub async fn migrate(&self, vm: &str, to: &str) -> anyhow::Result<MigrationView> {
        let id = self.begin_migration(vm, to).await?;
        self.wait_migration(&id).await
    }

    /// Requests a migration and returns its ID.
    pub async fn begin_migration(&self, vm: &str, to: &str) -> anyhow::Result<String> {
        let request = VmMigrateRequest {
            change: Some(change(None, "test")),
            name: vm.into(),
            to: to.into(),
            ..VmMigrateRequest::default()
        };
        let reply = self
            .api()
            .await?
            .api
            .vm_migrate(request)
            .await?
            .into_inner();
        Ok(reply.migration.context("the migration has no id")?.id)
    }

    /// Waits until a migration is aborted, or has cut over and reported its downtime.
    pub async fn wait_migration(&self, id: &str) -> anyhow::Result<MigrationView> {
        wait_until(&format!("the end of {id}"), async || {
            let list = self
                .api()
                .await?
                .api
                .migration_list(MigrationListRequest {
                    all: true,
                    vm: String::new(),
                    ..Default::default()
                })
                .await?
                .into_inner()
                .migrations;
            let view = list
                .into_iter()
                .find(|view| view.id == id)
                .context("it is gone")?;
            let ended = view.state() == MigrationState::Aborted
                || (view.state() == MigrationState::CutOver && view.blackout_us > 0);
            Ok(ended.then_some(view))
        })
        .await
    }

    pub async fn wait_running(&self, name: &str) -> anyhow::Result<VmView> {
        wait_until(&format!("{name} running"), async || {
            let vm = self.vm(name).await?;
            Ok((vm.state() == VmState::Running).then_some(vm))
        })
        .await
    }

    /// Returns one node's view of a VM. Uses the node's Unix socket, which cut links do not affect.
    pub async fn seen_by(&self, vm: &str, node: &str) -> anyhow::Result<VmView> {
        let mut api = self
            .local
            .connect_socket(self.local.index_of(node)?)
            .await?;
        let list = api
            .api
            .vm_list(VmListRequest {
                name: vm.into(),
                ..Default::default()
            })
            .await?
            .into_inner()
            .vms;
        list.into_iter()
            .next()
            .with_context(|| format!("{node} knows no machine {vm}"))
    }

    /// Waits until `node` itself reports the VM as frozen.
    pub async fn wait_frozen(&self, vm: &str, node: &str) -> anyhow::Result<VmView> {
        wait_until(&format!("{vm} frozen on {node}"), async || {
            let seen = self.seen_by(vm, node).await?;
            Ok((seen.state() == VmState::Frozen).then_some(seen))
        })
        .await
    }

    /// Waits until the guest has verified more memory and flushed more blocks. Fails if it reports an error.
    pub async fn wait_progress(&self, name: &str) -> anyhow::Result<GuestView> {
        let mut first: Option<GuestView> = None;
        let guest = wait_until(&format!("progress of {name}'s guest"), async || {
            let vm = self.vm(name).await?;
            let Some(guest) = vm.guest else {
                return Ok(None);
            };
            if guest.errors > 0 {
                return Ok(Some(guest));
            }
            let base = first.get_or_insert_with(|| guest.clone());
            // A restarted guest counts from the beginning again.
            if guest.steps < base.steps {
                *base = guest.clone();
            }
            let flushed = vm.disks.is_empty() || guest.flushed > base.flushed;
            let went_on =
                guest.steps > base.steps && guest.memory_checks > base.memory_checks && flushed;
            Ok(went_on.then_some(guest))
        })
        .await?;
        ensure!(guest.errors == 0, "{name}'s guest reports: {}", guest.error);
        Ok(guest)
    }

    /// Waits until the guest flushes another block. This needs no daemon.
    pub async fn wait_flush(&self, vm: &str) -> anyhow::Result<()> {
        let before = self.witness(vm)?;
        let has_flushed = async || Ok((self.witness(vm)? > before).then_some(()));
        wait_until(&format!("a flush of {vm}"), has_flushed).await
    }

    /// Stops a VM and waits until it has stopped.
    pub async fn stop(&self, name: &str) -> anyhow::Result<()> {
        let request = VmStopRequest {
            change: Some(change(None, "test")),
            name: name.into(),
            force: false,
            timeout_s: None,
        };
        self.api().await?.api.vm_stop(request).await?;
        wait_until(&format!("{name} stopped"), async || {
            Ok((self.vm(name).await?.state() == VmState::Stopped).then_some(()))
        })
        .await
    }

    pub async fn start_vm(&self, name: &str) -> anyhow::Result<VmView> {
        let request = VmStartRequest {
            skip_admission: false,
            change: Some(change(None, "test")),
            name: name.into(),
            node: String::new(),
        };
        self.api().await?.api.vm_start(request).await?;
        self.wait_running(name).await
    }
}
