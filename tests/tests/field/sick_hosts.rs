//! Guests continue or restart when one part of their host fails.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use clusterctl::local::{processes_of, program};
use host_util::testing::{PATIENCE, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_servers::array::Array;
use test_servers::samba::Samba;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::{beacon, lab};

use super::fenced_luns::{URL, start_array};
use super::sessions::{self, keeps_running, on_volume, password_options};
use super::{alert, alert_ends, run};

/// Waits until n1 has a broker other than `former`.
async fn broker(cluster: &TestCluster, former: Option<Pid>) -> anyhow::Result<Pid> {
    let is_broker = |pid: &Pid| {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm"));
        Some(*pid) != former && name.is_ok_and(|name| name.trim() == "storage-broker")
    };
    wait_until("a new broker", async || {
        let processes = processes_of(&cluster.local.nodes[0].folder);
        Ok(processes.into_iter().map(Pid::from_raw).find(is_broker))
    })
    .await
}

/// Starts a cluster in which `db` runs on n1, with its disk on the mock array.
async fn on_array(setup: Setup) -> anyhow::Result<TestCluster> {
    let cluster = TestCluster::start(setup).await?;
    cluster.does(&format!("volume add store {URL}")).await?;
    cluster.create_on(&on_volume("db"), Some("n1")).await?;
    Ok(cluster)
}

/// Starts one node whose programs are in `folder`. Those that it lacks are this build's.
async fn with_programs(folder: &Path) -> anyhow::Result<TestCluster> {
    for name in ["clusterd", "vmm", "storage-broker"] {
        if !folder.join(name).exists() {
            symlink(program(name)?, folder.join(name))?;
        }
    }
    let mut setup = Setup::nodes(1);
    setup.programs.insert("n1".into(), folder.to_owned());
    TestCluster::start(setup).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_broker_is_replaced_once_and_its_guest_continues() -> anyhow::Result<()> {
    let mut setup = Setup::nodes(2);
    let _array = start_array(&mut setup)?;
    let cluster = on_array(setup).await?;
    let log = cluster.local.nodes[0].folder.join("clusterd.log");
    let logged = std::fs::read_to_string(&log)?.len();
    kill(broker(&cluster, None).await?, Signal::SIGSTOP)?;
    let text = alert(&cluster, "part-failing").await?;
    ensure!(text.contains("storage broker is failing on n1"), "{text}");
    keeps_running(&cluster).await?;
    let log = std::fs::read_to_string(&log)?;
    ensure!(log[logged..].matches("storage broker started").count() == 1);
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_within_a_level_replaces_the_broker() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let installed = folder.path().join("storage-broker");
    let install = || run("install", &[&program("storage-broker")?, &installed]);
    install()?;
    let mut cluster = with_programs(folder.path()).await?;
    cluster.create(&TestVm::small("db")).await?;
    let old = broker(&cluster, None).await?;
    install()?;
    cluster.stop_daemon("n1").await?;
    cluster.local.start_node(0)?;
    broker(&cluster, Some(old)).await?;
    keeps_running(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_of_a_hung_monitor_restarts() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(1)).await?;
    cluster.create(&TestVm::small("db")).await?;
    let hung = cluster.vm("db").await?.monitor_pid;
    ensure!(hung > 0);
    kill(Pid::from_raw(hung.try_into()?), Signal::SIGSTOP)?;
    wait_until("a crash with its cause", async || {
        let crashes = cluster.does("events --type vm.crashed").await?;
        Ok(crashes.contains("stopped responding").then_some(()))
    })
    .await?;
    cluster.wait_running("db").await?;
    ensure!(cluster.wait_progress("db").await?.found_at_boot > 0);
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_that_is_short_of_cpu_does_not_fail() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    // The monitor stays runnable for longer than an idle one may take.
    let script = format!(
        "#!/bin/bash\nwhile [[ $1 = --config && $SECONDS -lt 23 ]]; do :; done\nexec '{}' \"$@\"\n",
        program("vmm")?.display()
    );
    std::fs::write(folder.path().join("vmm"), script)?;
    std::fs::set_permissions(folder.path().join("vmm"), PermissionsExt::from_mode(0o755))?;
    let cluster = with_programs(folder.path()).await?;
    cluster
        .does("vm create db --firmware bios --memory 32 --no-nic --disk vol-a:1MiB")
        .await?;
    let events = cluster.events().await?;
    let has = |kind: &str| events.iter().any(|event| event.kind == kind);
    ensure!(has("vm.running") && !has("vm.start-failed"), "{events:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_timeouts_on_the_only_host_do_not_get_a_vm_held() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    // The first two monitors hang.
    let script = format!(
        "#!/bin/bash\n[[ $1 = --config ]] && (mkdir \"$0.1\" || mkdir \"$0.2\") && exec sleep infinity\nexec '{}' \"$@\"\n",
        program("vmm")?.display()
    );
    std::fs::write(folder.path().join("vmm"), script)?;
    std::fs::set_permissions(folder.path().join("vmm"), PermissionsExt::from_mode(0o755))?;
    let cluster = with_programs(folder.path()).await?;
    cluster.does("cluster set crashes_max=2").await?;
    cluster
        .does("vm create db --firmware bios --memory 32 --no-nic --disk vol-a:1MiB --failover false --no-start")
        .await?;
    cluster.does("vm start db --no-wait").await?;
    cluster.wait_running("db").await?;
    ensure!(folder.path().join("vmm.2").exists());
    Ok(())
}

// One thread, so that the whole test is in the network namespace.
#[tokio::test]
async fn guest_rejoins_a_recreated_bridge_and_leaves_a_missing_one() -> anyhow::Result<()> {
    if !tests::all_or_skip("guest_rejoins_a_recreated_bridge") {
        return Ok(());
    }
    lab::enter()?;
    let ip = |line: &str| run("ip", &line.split(' ').collect::<Vec<_>>());
    let cluster = TestCluster::start(Setup {
        bridge: Some(lab::SWITCH.into()),
        ..Setup::nodes(2)
    })
    .await?;
    let reaches_switch_on = async |port: &str| {
        wait_until("a frame at the switch", async || {
            let mut bridge = std::process::Command::new("bridge");
            let entries = bridge.args(["fdb", "show", "brport", port]).output()?;
            let entries = String::from_utf8(entries.stdout)?;
            Ok(entries.contains(beacon::MAC).then_some(()))
        })
        .await
    };
    cluster.does("cluster set uplink_wait_s=0").await?;
    beacon::start(&cluster, lab::SWITCH, "n1").await?;
    reaches_switch_on("to-n1").await?;

    ip("link delete lan-n1")?;
    let text = alert(&cluster, "part-failing").await?;
    ensure!(
        text.contains("beacon is disconnected: the bridge lan-n1"),
        "{text}"
    );
    ip("link set to-n1 type bridge_slave fdb_flush")?;
    ip("link add lan-n1 up type bridge")?;
    ip("link set up-n1 master lan-n1")?;
    reaches_switch_on("to-n1").await?;
    alert_ends(&cluster, "part-failing").await?;

    cluster.does("cluster set uplink_wait_s=2").await?;
    ip("link delete lan-n1")?;
    reaches_switch_on("to-n2").await
}

#[test]
fn guest_continues_when_its_smb_account_is_enabled_again() -> anyhow::Result<()> {
    sessions::run("smb_account_is_enabled", Samba::missing(), async || {
        let (mut server, folder) = (Samba::start(), tempfile::tempdir()?);
        let cluster = TestCluster::start(Setup::nodes(2)).await?;
        let options = password_options(folder.path(), Samba::PASSWORD)?;
        cluster
            .does(&format!("volume add store {} {options}", server.url()))
            .await?;
        cluster.create_on(&on_volume("db"), Some("n2")).await?;
        server.disable_account();
        server.crash_and_restart();
        let text = alert(&cluster, "storage-refuses").await?;
        ensure!(text.contains("disabled"), "{text}");
        server.enable_account();
        alert_ends(&cluster, "storage-refuses").await?;
        keeps_running(&cluster).await
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_whose_lun_writes_are_refused_is_redirected() -> anyhow::Result<()> {
    let mut setup = Setup::nodes(2);
    let array = start_array(&mut setup)?;
    let cluster = on_array(setup).await?;
    array.refuse_writes("n1");
    alert(&cluster, "path-lost").await?;
    keeps_running(&cluster).await?;
    array.release("n1");
    alert_ends(&cluster, "path-lost").await?;
    keeps_running(&cluster).await?;
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_without_free_descriptors_keeps_its_lun() -> anyhow::Result<()> {
    /// The broker reads the LUN's keys every ten seconds.
    const SHORTAGE: Duration = Duration::from_secs(25);
    let mut setup = Setup::nodes(2);
    let _array = start_array(&mut setup)?;
    let cluster = on_array(setup).await?;
    keeps_running(&cluster).await?;
    let pid = format!("--pid={}", broker(&cluster, None).await?);
    run("prlimit", &[Path::new(&pid), Path::new("--nofile=8:")])?;
    let began = std::time::Instant::now();
    while began.elapsed() < SHORTAGE {
        keeps_running(&cluster).await?;
    }
    let log = std::fs::read_to_string(cluster.local.nodes[0].folder.join("broker.log"))?;
    ensure!(!log.contains("cannot join"), "{log}");
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_whose_write_settles_after_an_outage_is_not_redirected() -> anyhow::Result<()> {
    let mut setup = Setup::new(2, Leases::Standard);
    let array = start_array(&mut setup)?;
    array.keep_one_path("n1");
    let cluster = TestCluster::start(setup).await?;
    cluster.does("cluster set settle_ms_min=9000").await?;
    cluster.does(&format!("volume add store {URL}")).await?;
    cluster.create_on(&on_volume("db"), Some("n1")).await?;
    array.cut("n2");
    // Beyond the area that test writes use.
    array.hang_at_write("n1", lun_layout::SEGMENT_BYTES);
    alert(&cluster, "volume-silent").await?;
    // The new path makes n1 register again.
    array.restore_all_paths("n1");
    array.release("n2");
    keeps_running(&cluster).await?;
    let events = cluster.events().await?;
    ensure!(
        !events.iter().any(|it| it.kind.contains("redirect")),
        "{events:#?}"
    );
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_stop_when_another_lun_takes_the_device() -> anyhow::Result<()> {
    let mut setup = Setup::nodes(2);
    let array = start_array(&mut setup)?;
    let cluster = on_array(setup).await?;
    array.swap_luns();
    alert(&cluster, "volume-silent").await?;
    let before = ["n1", "n2"].map(|host| array.writes(host));
    let check = cluster.refuses("volume check store", "no Baton label");
    // The check must not wait as long as for the formatting of a new LUN.
    tokio::time::timeout(std::time::Duration::from_secs(60), check).await??;
    ensure!(["n1", "n2"].map(|host| array.writes(host)) == before);
    Ok(())
}

/// Gives n1 a new login and then a new key, and waits until it writes through its own paths again.
async fn survives_new_login(setup: Setup, array: &Array) -> anyhow::Result<()> {
    let cluster = on_array(setup).await?;
    let registrations = array.keys("lun").len();
    let has = async |is_more: bool| {
        let check =
            async || Ok(((array.keys("lun").len() > registrations) == is_more).then_some(()));
        wait_until("a change of the registrations", check).await
    };
    array.new_login("n1");
    has(true).await?;
    keeps_running(&cluster).await?;
    kill(broker(&cluster, None).await?, Signal::SIGKILL)?;
    has(false).await?;
    let before = array.writes("n1").accepted;
    let writes = async || Ok((array.writes("n1").accepted > before).then_some(()));
    wait_until("a write of n1", writes).await?;
    keeps_running(&cluster).await?;
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_repairs_its_paths_after_a_new_login() -> anyhow::Result<()> {
    let mut setup = Setup::nodes(1);
    let array = start_array(&mut setup)?;
    survives_new_login(setup, &array).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_repairs_a_single_path_after_a_new_login() -> anyhow::Result<()> {
    let mut setup = Setup::nodes(2);
    let array = start_array(&mut setup)?;
    array.keep_one_path("n1");
    survives_new_login(setup, &array).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_fence_test_leaves_no_key_on_any_lun() -> anyhow::Result<()> {
    let mut setup = Setup::nodes(1);
    let array = start_array(&mut setup)?;
    let cluster = TestCluster::start(setup).await?;
    let add = format!("volume add store {URL}");
    array.remap_second_paths("n1", "blank");
    cluster.refuses(&add, "leads to another LUN").await?;
    ensure!(array.keys("lun").is_empty() && array.keys("blank").is_empty());
    array.remap_second_paths("n1", "lun");
    array.refuse_reservations("lun");
    cluster.does(&add).await?;
    ensure!(array.keys("lun").is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lun_growth_waits_only_for_hosts_with_paths() -> anyhow::Result<()> {
    let mut setup = Setup::nodes(2);
    let array = start_array(&mut setup)?;
    let cluster = on_array(setup).await?;
    let growths = async || {
        let events = cluster.events().await?;
        anyhow::Ok(events.iter().filter(|it| it.kind == "volume.grown").count())
    };
    let before = growths().await?;
    array.grow("n1", "lun", 5 << 30)?;
    let text = alert(&cluster, "lun-rescan-needed").await?;
    ensure!(text.contains("smaller on n2"), "{text}");
    array.cut("n2");
    let has_grown = async || Ok((growths().await? > before).then_some(()));
    wait_until("the growth", has_grown).await?;
    alert(&cluster, "path-lost").await?;
    array.release("n2");
    array.grow("n2", "lun", 5 << 30)?;
    alert_ends(&cluster, "path-lost").await?;
    cluster.migrate("db", "n2").await?;
    keeps_running(&cluster).await
}

#[test]
fn guest_resumes_after_a_long_stall_without_a_quorum() -> anyhow::Result<()> {
    /// Outlasts the timeouts of the monitor's and the broker's connections.
    const STALL: Duration = Duration::from_secs(20);
    sessions::run(
        "guest_resumes_after_a_long_stall_without_a_quorum",
        Samba::missing(),
        async || {
            let samba = Samba::start();
            let mut cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
            let account = password_options(&cluster.local.plan.folder, Samba::PASSWORD)?;
            cluster
                .does(&format!("volume add store {} {account}", samba.url()))
                .await?;
            cluster.create_on(&on_volume("db"), Some("n1")).await?;
            keeps_running(&cluster).await?;
            cluster.local.kill_node(1);
            cluster.local.kill_node(2);
            samba.suspend(true);
            tokio::time::sleep(STALL).await;
            let flushed = async || {
                let guest = cluster.monitors("n1").await?.remove(0).guest;
                anyhow::Ok(guest.unwrap_or_default().flushed)
            };
            let before = flushed().await;
            samba.suspend(false);
            let before = before?;
            wait_until("further writes", async || {
                Ok((flushed().await? > before + 100).then_some(()))
            })
            .await
        },
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_monitor_does_not_delay_the_lease_of_a_new_daemon() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(1)).await?;
    cluster.create(&TestVm::small("db")).await?;
    let silent = Pid::from_raw(cluster.vm("db").await?.monitor_pid.try_into()?);
    ensure!(silent.as_raw() > 0);
    cluster.stop_daemon("n1").await?;
    let log = cluster.local.nodes[0].folder.join("clusterd.log");
    let logged = std::fs::read_to_string(&log)?.len();
    kill(silent, Signal::SIGSTOP)?;
    cluster.local.start_node(0)?;
    wait_until("the registration", async || {
        Ok(std::fs::read_to_string(&log)?[logged..]
            .contains(": registered")
            .then_some(()))
    })
    .await?;
    kill(silent, Signal::SIGCONT)?;
    keeps_running(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_daemon_kills_a_silent_monitor_only_once_it_is_idle() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(1)).await?;
    cluster.stop_daemon("n1").await?;
    let folder = cluster.local.nodes[0].folder.join("vms/1-1");
    std::fs::create_dir_all(&folder)?;
    // The daemon recognizes a monitor by its command line. This one stays runnable for longer than an idle one may take.
    let script = "while ((SECONDS < 20)); do :; done; echo idle; kill -STOP $$";
    let busy = tokio::process::Command::new("nice")
        .args(["bash", "-c", script])
        .arg(folder.join("config"))
        .stdout(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    cluster.local.start_node(0)?;
    let output = tokio::time::timeout(PATIENCE, busy.wait_with_output()).await??;
    ensure!(
        output.stdout == b"idle\n" && output.status.code().is_none(),
        "{output:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whole_device_is_not_written_while_a_path_leads_to_another_lun() -> anyhow::Result<()> {
    let mut setup = Setup::nodes(1);
    let array = start_array(&mut setup)?;
    let cluster = TestCluster::start(setup).await?;
    cluster
        .does("volume add store dev:/dev/mock/lun?fence=scsi-pr")
        .await?;
    cluster
        .does("vm create db --self-check --memory 32 --working-set 1 --dirty-rate 1 --disk store")
        .await?;
    keeps_running(&cluster).await?;
    array.remap_second_paths("n1", "blank");
    alert(&cluster, "volume-silent").await?;
    let before = array.writes("n1");
    wait_until("the impairment", async || {
        Ok(cluster.vm("db").await?.impaired)
    })
    .await?;
    ensure!(array.writes("n1") == before && array.keys("blank").is_empty());
    array.remap_second_paths("n1", "lun");
    keeps_running(&cluster).await
}
