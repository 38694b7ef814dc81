// The actions that repair a VM's record.

import { expect, openDialog, submit, test } from "./support/test.ts";

test("a VM's disks are prepared and accepted, and outlast its record", async ({ admin: page, cluster }) => {
  await cluster.createVm("twin");
  const path = (await cluster.vm("twin")).spec.disks[0]?.path ?? "";
  await page.goto("/#/vms/twin");
  const dialog = await openDialog(page, "More", "Prepare disks");
  await submit(page, "Prepare disks");

  await expect(await openDialog(page, "More", "Accept disks")).toContainText(`vol-a:${path}`);
  await dialog.getByRole("checkbox", { checked: false }).click();
  const request = page.waitForRequest((it) => it.method() === "PATCH");
  await submit(page, "Accept disks");
  expect((await request).postDataJSON()).toEqual({ vm: { accept_disks: true } });

  await openDialog(page, "More", "Forget");
  await dialog.getByRole("checkbox", { checked: false }).click();
  await submit(page, "Forget");
  expect(await cluster.json("vm", "list")).toEqual([]);
  await cluster.ctl("volume", "delete-file", "vol-a", path, "--yes");
});
