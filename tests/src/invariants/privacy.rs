//! Plants secrets and a disk pattern in one team's VMs, and looks for them in all that a viewer or another team can fetch.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, ensure};

use crate::lifecycle::client::{Client, text};

/// The secret in cloud-init user data.
pub const USER_DATA: &str = "planted-in-the-other-user-data";
const PASSWORD_HASH: &str = "$6$plantedsalt$";
const DISK_PATTERN: &str = "planted-on-the-other-teams-disk\n";
const DISK_BYTES: usize = 1 << 20;
const SMALL_VM: &str = "--firmware bios --memory 32MiB --no-start";

/// The secret that `answer` contains, if any.
pub fn leak(answer: &str) -> Option<&'static str> {
    let secrets = [
        (USER_DATA, "user data"),
        (PASSWORD_HASH, "a password hash"),
        (DISK_PATTERN, "the contents of a disk"),
    ];
    let found = secrets.iter().find(|(it, _)| answer.contains(it));
    found.map(|(_, name)| *name)
}

/// Creates the VMs as the guides do, and searches for their secrets before and after their deletion.
pub fn plant_and_search(admin: &Client, volume: &str) -> anyhow::Result<()> {
    let viewer = sign_in(admin, "onlooker --role viewer")?;
    admin.run(&format!("team set rivals --volume {volume}"))?;
    let rival = sign_in(admin, "rival --role operator --tag rivals")?;
    let mut search = Search {
        rival: &rival,
        volume,
        leaks: BTreeSet::new(),
    };
    let targets = plant(admin, volume)?;
    for deletion in ["vm delete vault", "vm delete vault-gate"] {
        search.read("a viewer", &viewer);
        search.read("another team", &rival);
        search.copy_disks(&targets)?;
        admin.run(deletion)?;
    }
    let leaks = Vec::from_iter(search.leaks).join("\n");
    ensure!(leaks.is_empty(), "private data leaks:\n{leaks}");
    Ok(())
}

fn sign_in(admin: &Client, options: &str) -> anyhow::Result<Client> {
    let created = admin.run(&format!("token create {options}"))?;
    Ok(admin.with_token(text(&created, "token")))
}

/// The names that an attacker might learn.
struct Targets {
    file: String,
    backup: String,
}

fn plant(admin: &Client, volume: &str) -> anyhow::Result<Targets> {
    let disk = DISK_PATTERN.repeat(DISK_BYTES / DISK_PATTERN.len());
    let user_data = format!("#cloud-config\npassword: {USER_DATA}\n");
    let hash = format!("{PASSWORD_HASH}{}", ".".repeat(86));
    for (file, contents) in [
        ("server.img", disk),
        ("user-data", user_data),
        ("hash", hash),
    ] {
        clusterctl::private_file::write(&admin.folder().join(file), contents.as_bytes())?;
    }
    let options = format!("--disk {volume}:1MiB --tag keepers {SMALL_VM}");
    for line in [
        format!("vm create vault --image server.img --user-data user-data {options}"),
        format!("vm create vault-gate --password-file hash {options}"),
        "vm prepare vault".into(),
        "vm snapshot create vault first".into(),
    ] {
        admin.run(&line)?;
    }
    let backup = admin.run(&format!("vm backup vault --to-volume {volume}"))?;
    // The search is worthless unless it finds the secrets where they are.
    let vault = admin.run("vm show vault")?;
    let gate = admin.run("vm show vault-gate")?;
    let disk = export(admin, "vault")?;
    for (what, contents) in [
        ("vault", vault.to_string()),
        ("gate", gate.to_string()),
        ("disk", disk),
    ] {
        ensure!(leak(&contents).is_some(), "the {what} has no secret");
    }
    Ok(Targets {
        file: text(&vault["disks"][0], "path").into(),
        backup: text(&backup, "name").into(),
    })
}

/// The contents of a stopped VM's first disk.
fn export(client: &Client, vm: &str) -> anyhow::Result<String> {
    let copy = "qemu-img convert -f raw -O raw \"$DISK0\" exported.raw";
    let arguments = ["vm", "export", vm, "--run", copy];
    client.spawn_args(&arguments)?.finish()?;
    let bytes = fs::read(client.folder().join("exported.raw")).context("the export is missing")?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

struct Search<'a> {
    rival: &'a Client,
    volume: &'a str,
    leaks: BTreeSet<String>,
}

impl Search<'_> {
    /// Runs the commands that describe VMs. A refusal is an answer too.
    fn read(&mut self, who: &str, client: &Client) {
        for line in [
            "vm list",
            "vm show vault",
            "vm show vault-gate",
            "why vault",
            "events",
            "audit",
            "operation list",
            "plan export",
            "volume trash list",
            &format!("backup list --volume {}", self.volume),
        ] {
            let answer = client.run(line);
            let answer = answer.map_or_else(|error| error.to_string(), |it| it.to_string());
            let found = leak(&answer).map(|it| format!("{who} reads {it} with `{line}`"));
            self.leaks.extend(found);
        }
    }

    /// Tries every way to make a VM of existing data, and reads each VM that results.
    fn copy_disks(&mut self, Targets { file, backup }: &Targets) -> anyhow::Result<()> {
        let volume = self.volume;
        let create = format!("vm create loot --tag rivals {SMALL_VM}");
        let mut lines = vec![
            "vm clone vault loot --no-start".to_owned(),
            "volume trash restore --vm vault --new-name loot".to_owned(),
            format!("vm restore {backup} --from-volume {volume} --name loot --no-start"),
            format!("{create} --disk {volume}:existing:{file}"),
        ];
        for image in self.rival.list("image list")? {
            let name = text(&image, "name");
            lines.push(format!("{create} --image {name} --disk {volume}"));
        }
        for line in lines {
            if self.rival.run(&line).is_ok() {
                let found = leak(&export(self.rival, "loot")?);
                let found = found.map(|it| format!("another team reads {it} after `{line}`"));
                self.leaks.extend(found);
                self.rival.run("vm delete loot --purge")?;
            }
        }
        Ok(())
    }
}
