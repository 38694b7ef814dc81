// Encrypts a backup, restores it in place with a key that the cluster has forgotten, and undoes that.

import { readFile } from "node:fs/promises";

import { button, expect, field, openDialog, rowOf, submit, submitOperation, test } from "./support/test.ts";
import { distantTime } from "./support/times.ts";

test("an encrypted backup is restored in place, and the previous disks return", async ({ admin: page, cluster }) => {
  const disk = async () => (await cluster.json<{ disks: { path: string }[] }>("vm", "show", "kept")).disks[0]?.path;
  await cluster.ctl("vm", "create", "kept", "--self-check", "--memory", "64", "--disk", "vol-a:8MiB");
  await cluster.ctl("vm", "stop", "kept", "--force", "--yes");
  const original = await disk();

  await page.goto("/#/backups/keys");
  let dialog = await openDialog(page, "Add key");
  const started = page.waitForEvent("download");
  await button(dialog, "Download").click();
  const key = await readFile(await (await started).path(), "utf8");
  await field(dialog, "I have saved the key outside the cluster").check();
  await field(dialog, "Encrypt new backups on").selectOption("vol-a");
  await submit(page, "Add");
  await expect(rowOf(page, "Keys", "vol-a")).toBeVisible();
  const backup = await cluster.json<{ name: string }>("vm", "backup", "kept", "--to-volume", "vol-a");

  dialog = await openDialog(page, "Select a volume's key");
  await field(dialog, "Volume").selectOption("vol-a");
  await field(dialog, "Key").selectOption("Do not encrypt");
  await submit(page, "Save");
  await expect(rowOf(page, "Keys", "No volume")).toBeVisible();
  await openDialog(page, "Remove");
  await submit(page, "Remove");

  await test.step("the VM's tab shows its schedules and a running backup, if it may list them", async () => {
    const schedule = `backup schedule set rare --vm kept --to-volume vol-a --at ${distantTime()} --keep-last 1`;
    await cluster.ctl(...schedule.split(" "));
    const listed = await cluster.json<{ id: string; backup: string }[]>("operation", "list");
    const ended = listed.find((it) => it.backup === backup.name);
    const running = { ...ended, id: "op-999", state: "running", done_bytes: 1024, total_bytes: 4096 };
    await page.route("**/v1/operations", (route) => route.fulfill({ json: { operations: [running] } }));
    await page.goto("/#/vms/kept/backups");
    const row = rowOf(page, "Backups in progress", "op-999");
    await expect(row.getByRole("progressbar")).toHaveAttribute("aria-valuenow", "25");
    await expect(rowOf(page, "Schedules", "rare")).toContainText("vol-a");
    await page.route("**/v1/operations", (route) => route.fulfill({ status: 403, json: {} }));
    await cluster.ctl("backup", "schedule", "remove", "rare");
    await expect(row).toHaveCount(0);
  });

  await expect(page.getByRole("img", { name: "Encrypted" })).toBeVisible();
  dialog = await openDialog(page, "Restore");
  await field(dialog, "Restore").selectOption("In place of the existing VM");
  await field(dialog, "Backup key").fill("0".repeat(64));
  await button(dialog, "Restore").click();
  await expect(dialog).toContainText(/wrong backup key/i);
  await field(dialog, "Backup key").fill(key);
  await submitOperation(page, "Restore");
  expect(await disk()).not.toBe(original);

  await openDialog(page, "Bring back");
  await submit(page, "Bring back");
  expect(await disk()).toBe(original);
  await cluster.ctl("backup", "delete", backup.name, "--volume", "vol-a", "--yes");
});
