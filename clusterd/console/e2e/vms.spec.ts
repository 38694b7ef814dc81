// The VM list and the dialogs that change a VM.

import { button, expect, field, openDialog, rowOf, stateOf, submit, submitOperation, test } from "./support/test.ts";

test("the list filters, sorts and follows changes that others make", async ({ admin: page, cluster }) => {
  await cluster.createVm("web-10", "--tag", "shop");
  await cluster.createVm("web-9");
  await cluster.runVm("db", "n2", "--tag", "shop");
  await page.goto("/#/vms");
  const names = page.getByRole("table", { name: "Virtual machines" }).locator("tbody td:nth-child(2)");
  await expect(names).toHaveText(["db", "web-9", "web-10"]);
  await button(page, "Name").click();
  await expect(names).toHaveText(["web-10", "web-9", "db"]);

  await field(page, "Search VMs").fill("web shop");
  await expect(names).toHaveText(["web-10"]);
  await field(page, "Node").selectOption("n2");
  await button(page, "Clear filters").click();
  await field(page, "State").selectOption("Stopped");
  await expect(names).toHaveText(["web-10", "web-9"]);

  await cluster.ctl("vm", "rename", "web-9", "web-11");
  await cluster.ctl("vm", "delete", "web-10", "--yes");
  await expect(names).toHaveText(["web-11"]);
  await field(page, "State").selectOption("All states");
  await button(page, "Start web-11").click();
  await expect(rowOf(page, "Virtual machines", "web-11")).toContainText("Running");
});

test("an edit does not overwrite a change made since its dialog opened", async ({ admin: page, cluster }) => {
  await cluster.createVm("shared");
  await page.goto("/#/vms/shared");
  const dialog = await openDialog(page, "Edit");
  await field(dialog, "Memory").fill("48M");
  await cluster.ctl("vm", "set", "shared", "--priority", "900");
  await button(dialog, "Save").click();
  await expect(dialog.getByRole("alert")).toContainText("changed");
  expect(await cluster.vm("shared")).toMatchObject({ memory_mib: 32, priority: 900 });

  await submit(page, "Cancel");
  await field(await openDialog(page, "Edit"), "Memory").fill("48M");
  await submit(page, "Save");
  expect(await cluster.vm("shared")).toMatchObject({ memory_mib: 48, priority: 900 });
});

test("a test guest is created, migrated, grown, reverted and cloned", async ({ admin: page, cluster }) => {
  await page.goto("/#/vms");
  const dialog = await openDialog(page, "Create VM");
  await field(dialog, "Name").fill("demo");
  await dialog.getByRole("radio", { name: "Test guest" }).check();
  await field(dialog, "Memory").fill("32K");
  await field(dialog, "Size").fill("1M");
  await expect(dialog).toContainText("Enter a size of at least 1 MiB");
  await expect(dialog).toContainText("--memory SIZE");
  await field(dialog, "Memory").fill("32M");
  await field(dialog, "Node").selectOption("n1");
  await submit(page, "Create VM");
  await expect(stateOf(page)).toHaveText("Running");

  await field(await openDialog(page, "Migrate"), "Destination").selectOption("n3");
  await expect(dialog).toContainText("checks passed");
  await button(dialog, "Migrate").click();
  await expect(dialog).toContainText("demo is now on n3");
  await submit(page, "Close");

  await page.getByRole("link", { name: "Hardware" }).click();
  await field(await openDialog(page, "Grow"), "New size").fill("2M");
  await submit(page, "Grow");
  await expect(rowOf(page, "Disks", "2 MiB")).toBeVisible();

  await page.getByRole("link", { name: "Snapshots" }).click();
  await field(await openDialog(page, "Take snapshot"), "Name").fill("good");
  await submit(page, "Take snapshot");
  const snapshot = rowOf(page, "Snapshots", "good");
  await expect(snapshot).toContainText("Crash-consistent");
  await expect(snapshot).not.toContainText("Being taken");

  await page.getByRole("link", { name: "Hardware" }).click();
  await expect(button(page, "Grow")).toBeEnabled();
  await page.getByRole("link", { name: "Snapshots" }).click();

  await openDialog(page, "More", "Clone");
  await submitOperation(page, "Clone");
  expect(await cluster.vm("demo-copy")).toMatchObject({ state: "stopped", spec: { disks: [{ size_bytes: 2 << 20 }] } });

  await openDialog(page, "Stop");
  await submit(page, "Stop");
  await openDialog(page, "Revert");
  await submit(page, "Revert");
  await expect(snapshot).toContainText("Revert pending");
  expect(await cluster.vm("demo")).toMatchObject({ state: "stopped", reverts_to: "good" });
  await button(snapshot, "Cancel revert").click();
  await expect(snapshot).not.toContainText("Revert pending");
});

test("markup in text from users stays text", async ({ admin: page, cluster }) => {
  const markup = '<img src="/injected"><b id="injected">bold</b>';
  await cluster.ctl("drain", "n3", "--reason", markup, "--yes");
  const titles = { audit: "Audit log", events: "Events", [`vms/${encodeURIComponent(markup)}`]: markup };
  for (const [path, title] of Object.entries(titles)) {
    await page.goto(`/#/${path}`);
    await expect(page.getByRole("heading", { level: 1 })).toHaveText(title);
    await expect(page.getByRole("main")).toContainText(markup);
    await expect(page.locator('#injected, img[src="/injected"]')).toHaveCount(0);
  }

  await cluster.ctl("uncordon", "n3");

  // The server refuses such a label, and quotes it.
  await page.goto("/#/nodes/n1");
  const dialog = await openDialog(page, "More actions for n1", "Edit labels");
  await field(dialog, "Labels").fill("rack=<b>one</b>");
  await button(dialog, "Save").click();
  await expect(dialog.getByRole("alert")).toContainText("<b>one</b>");
  await expect(dialog.locator("b")).toHaveCount(0);
});
