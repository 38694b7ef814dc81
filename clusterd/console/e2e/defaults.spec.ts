// Dialogs leave harmful choices to the user.

import { button, expect, field, fill, openDialog, stateOf, submit, submitOperation, test } from "./support/test.ts";

test("a schedule preselects no volume, and warns of useless backups", async ({ admin: page, cluster }) => {
  await cluster.createVm("shop", "--tag", "prod");
  await page.goto("/#/backups");
  const dialog = await openDialog(page, "Add schedule");
  const volume = field(dialog, "Destination volume");
  await expect(volume).toContainText("vol-a");
  await expect(volume).toHaveValue("");
  await volume.selectOption("vol-a");
  await fill(dialog, { "And all VMs with these tags": "prod, prdo" });
  await expect(dialog).toContainText("vol-a also holds the disks of 1 of these VMs");
  await expect(dialog).toContainText("No VM has the tag prdo.");
});

test("a new VM joins none of several networks by default", async ({ admin: page, cluster }) => {
  for (const network of ["mgmt", "prod"]) await cluster.ctl("network", "add", network, "--bridge", "br-absent");
  await page.goto("/#/vms");
  await expect(field(await openDialog(page, "Create VM"), "Network or bridge")).toHaveValue("");
  for (const network of ["mgmt", "prod"]) await cluster.ctl("network", "remove", network, "--yes");
});

test("a guest that ignores a shutdown is powered off only on request", async ({ admin: page, cluster }) => {
  await cluster.ctl("vm", "create", "deaf", "--firmware", "bios", "--memory", "64", "--disk", "vol-a:1MiB");
  await page.goto("/#/vms/deaf");
  const dialog = await openDialog(page, "More", "Shut down");
  await expect(field(dialog, "Power off after the timeout")).not.toBeChecked();
  await field(dialog, "Power off after the timeout").check();
  await fill(dialog, { Timeout: "1s" });
  await submitOperation(page, "Shut down");
  await expect(stateOf(page)).toHaveText("Stopped");

  await button(page, "Start").click();
  await expect(stateOf(page)).toHaveText("Running");
  await openDialog(page, "Stop");
  await submit(page, "Stop");
  await expect(stateOf(page)).toHaveText("Stopping");
  await expect(field(await openDialog(page, "Stop"), "Power off immediately")).not.toBeChecked();
});
