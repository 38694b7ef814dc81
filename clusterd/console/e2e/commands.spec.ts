// The command that a dialog shows has the same effect as the dialog.

import type { Locator, Page } from "@playwright/test";

import type { Cluster } from "./support/cluster.ts";
import {
  button,
  commandOf,
  expect,
  field,
  fill,
  openDialog,
  rowOf,
  submit,
  submitOperation,
  test,
} from "./support/test.ts";

const SSH_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g ann's laptop";

/** A VM's definition, without the values that are generated for each VM. */
async function definitionOf(cluster: Cluster, name: string): Promise<unknown> {
  const text = JSON.stringify((await cluster.vm(name)).spec)
    .replace(/"(uuid|path|wwnn|wwpn_a|wwpn_b)":"[^"]*"/g, '"$1":""')
    .replace(/52:54(:\w\w){4}/g, "MAC")
    .replaceAll(name, "NAME");
  return JSON.parse(text);
}

/** Submits the dialog for the VM `clicked`, and runs its command for the VM `typed`. */
async function applyBothWays(page: Page, cluster: Cluster, action: string): Promise<void> {
  await expect(button(page.getByRole("dialog"), action)).toBeEnabled();
  const command = await commandOf(page.getByRole("dialog"));
  await submit(page, action);
  await cluster.shell(command.replaceAll("clicked", "typed"));
  expect(await definitionOf(cluster, "typed"), command).toEqual(await definitionOf(cluster, "clicked"));
}

async function upload(page: Page, file: string): Promise<void> {
  await page.goto("/#/images");
  const dialog = await openDialog(page, "Upload image");
  const buffer = Buffer.alloc(1 << 20, 7);
  // The server looks for this signature in an ISO.
  if (file.endsWith(".iso")) buffer.write("CD001", 0x8001);
  await field(dialog, "File").setInputFiles({ name: file, mimeType: "", buffer });
  if (!file.endsWith(".iso")) await expect(dialog).toContainText("has no boot record");
  await submit(page, "Upload");
}

async function openCreate(page: Page, image: string): Promise<Locator> {
  await expect(page.getByText(`Uploaded ${image}.`)).toBeVisible();
  await button(rowOf(page, "Images", image), "Create VM").click();
  const dialog = page.getByRole("dialog");
  await field(dialog, "Name").fill("clicked");
  await field(dialog, "Start the VM now").uncheck();
  await expect(field(dialog, "Volume")).toHaveValue("vol-a");
  await expect(field(dialog, "Image").or(field(dialog, "ISO image"))).toContainText(`${image} (1 MiB)`);
  return dialog;
}

test("creating a VM from a cloud image, and changing it", async ({ admin: page, cluster }) => {
  await cluster.ctl("network", "add", "lan", "--bridge", "br-absent");
  await upload(page, "Cloud Image.raw");
  const dialog = await openCreate(page, "cloud-image");
  await expect(field(dialog, "Network or bridge")).toHaveValue("lan");
  await dialog.getByText("Cloud-init: SSH keys, password and IP address").click();
  await fill(dialog, { Tags: "prod, web", vCPUs: "2", Size: "8M", VLAN: "7" });
  await fill(dialog, { "SSH public keys": SSH_KEY, User: "ann", "IP address": "10.0.2.15/24", Gateway: "10.0.2.1" });
  await applyBothWays(page, cluster, "Create VM");
  expect(JSON.stringify(await cluster.vm("clicked"))).toMatch(/ann's laptop.*10\.0\.2\.15/);

  await openDialog(page, "Edit");
  for (const section of await dialog.locator("summary").all()) await section.click();
  await fill(dialog, { Memory: "1.5G", Tags: "web db", Priority: "700", "Start order": "2" });
  await field(dialog, "High availability").uncheck();
  await field(dialog, "TPM 2.0").check();
  await field(dialog, "When its node is drained").selectOption("Restart elsewhere");
  await field(dialog, "When its node is isolated").selectOption("Restart elsewhere");
  await field(dialog, "Restart after").fill("0s");
  await field(dialog, "First boot device").selectOption("CD");
  await applyBothWays(page, cluster, "Save");
  await expect(page.getByRole("group", { name: "Memory" })).toContainText("1.5 GiB");

  await page.getByRole("link", { name: "Hardware" }).click();
  await fill(await openDialog(page, "Add disk"), { Size: "4M" });
  await field(dialog, "Bus").selectOption("SCSI");
  await applyBothWays(page, cluster, "Add disk");
  await expect(rowOf(page, "Disks", "SCSI")).toBeVisible();
  await button(rowOf(page, "Disks", "SCSI"), "Edit disk").click();
  await field(dialog, "Bus").selectOption("SATA");
  await field(dialog, "Serial number").fill("DATA");
  await applyBothWays(page, cluster, "Save");
  await fill(await openDialog(page, "Edit cloud-init"), { User: "bob", "IP address": "10.0.2.16/24" });
  await applyBothWays(page, cluster, "Save");
  await fill(await openDialog(page, "Add interface"), { Network: "lan" });
  await applyBothWays(page, cluster, "Add interface");

  await cluster.deleteVms();
  await cluster.ctl("network", "remove", "lan", "--yes");
});

test("creating a Windows VM from an ISO, and ejecting it", async ({ admin: page, cluster }) => {
  await upload(page, "installer.iso");
  const dialog = await openCreate(page, "installer");
  await field(dialog, "Operating system").selectOption("Windows 11");
  await field(dialog, "Bus").selectOption("VirtIO");
  await fill(dialog, { Memory: "1G", Size: "8M" });
  await applyBothWays(page, cluster, "Create VM");
  expect((await cluster.vm("clicked")).spec).toMatchObject({
    vcpus: 2,
    boot: { disk: { firmware: "uefi-secure", tpm: true, cdroms: ["installer"] } },
  });

  await page.getByRole("link", { name: "Hardware" }).click();
  await field(await openDialog(page, "Change CDs"), "First drive").selectOption("Empty");
  await applyBothWays(page, cluster, "Save");
  expect((await cluster.vm("clicked")).spec).toMatchObject({ boot: { disk: { cdroms: [] } } });
});

test("setting a weekly backup schedule", async ({ admin: page, cluster }) => {
  await page.goto("/#/backups");
  const dialog = await openDialog(page, "Add schedule");
  await fill(dialog, {
    Name: "clicked",
    "And all VMs with these tags": "archive",
    Interval: "7d",
    "Time (UTC)": "03:30",
  });
  await field(dialog, "Day").selectOption("Monday");
  await field(dialog, "Destination volume").selectOption("vol-a");
  await cluster.shell((await commandOf(dialog)).replace("clicked", "typed"));
  await submit(page, "Save");

  await expect(rowOf(page, "Schedules", "typed")).toContainText("Mondays at 03:30 UTC");
  const schedules = await cluster.json<{ name: string; spec: unknown }[]>("backup", "schedule", "list");
  const specOf = (wanted: string) => schedules.find(({ name }) => name === wanted)?.spec;
  expect(specOf("clicked")).toEqual(specOf("typed"));
});

test("deleting backups", async ({ admin: page, cluster }) => {
  await cluster.runVm("saved", "n1");
  const names = async () =>
    (await cluster.json<{ name: string }[]>("backup", "list", "--volume", "vol-a"))
      .map(({ name }) => name)
      .filter((name) => name.startsWith("saved-"));
  await cluster.ctl("vm", "backup", "saved", "--to-volume", "vol-a");
  await cluster.ctl("vm", "backup", "saved", "--to-volume", "vol-a");
  const [clicked = "", typed = ""] = await names();
  await page.goto("/#/vms/saved/backups");
  const command = await commandOf(await openDialog(page, `Actions for ${clicked}`, "Delete"));
  await submitOperation(page, "Delete");
  await expect(button(page, `Actions for ${clicked}`)).toHaveCount(0);
  expect(await names()).toEqual([typed]);
  await cluster.shell(`${command.replace(clicked, typed)} --yes`);
  expect(await names()).toEqual([]);
});

test("changing the CPU, the agent timeout and pass-through storage", async ({ admin: page, cluster }) => {
  const hardware = ["--firmware", "bios", "--memory", "64", "--disk", "vol-a:1MiB", "--no-start"];
  for (const name of ["clicked", "typed"]) await cluster.ctl("vm", "create", name, ...hardware);
  await page.goto("/#/vms/clicked/hardware");
  const dialog = await openDialog(page, "Change CPU and hardware");
  await fill(dialog, { "CPU model": "Nehalem-v1", "CPU features": "-popcnt, +aes", "Hardware revision": "4" });
  await field(dialog, "Nested virtualization").check();
  await applyBothWays(page, cluster, "Save");
  await expect(page.getByRole("main")).toContainText("Nehalem-v1");
  await fill(await openDialog(page, "Change CPU and hardware"), { "CPU model": "host", "CPU features": "" });
  await field(dialog, "Nested virtualization").uncheck();
  await applyBothWays(page, cluster, "Save");
  await expect(page.getByRole("main")).toContainText("That of the node");

  await fill(await openDialog(page, "Add LUN"), { WWID: "0x600a0b80001234560000abcd12345678" });
  await field(dialog, "Share it with other VMs").check();
  await applyBothWays(page, cluster, "Add LUN");
  await expect(button(page, "Detach LUN")).toBeVisible();
  await fill(await openDialog(page, "Add adapter"), { Fabric: "a" });
  await applyBothWays(page, cluster, "Add adapter");
  await openDialog(page, "Remove adapter");
  await applyBothWays(page, cluster, "Remove");
  await expect(button(page, "Remove adapter")).toHaveCount(0);
  await openDialog(page, "Detach LUN");
  await applyBothWays(page, cluster, "Detach");

  for (const timeout of ["2m", ""]) {
    await (await openDialog(page, "Edit")).getByText("Starts and restarts").click();
    await fill(dialog, { "Guest agent timeout": timeout });
    await applyBothWays(page, cluster, "Save");
  }
});
