// Restoring deleted VMs and files from the trash, and emptying it.

import { buildEchoImage } from "./support/guest.ts";
import { button, commandOf, expect, field, fill, openDialog, rowOf, stateOf, submit, test } from "./support/test.ts";

test("a deleted VM returns under another name", async ({ admin: page, cluster }) => {
  await cluster.createVm("mistake");
  const { disks } = (await cluster.vm("mistake")).spec;
  await page.goto("/#/vms/mistake");
  const dialog = await openDialog(page, "More", "Delete");
  await expect(dialog).toContainText("stay in the trash for 3 d");
  await submit(page, "Delete");

  await page.goto("/#/storage/trash");
  await button(rowOf(page, "Trash", "mistake"), "Restore VM").click();
  await fill(dialog, { Name: "rescued" });
  expect(await commandOf(dialog)).toMatch(/restore --vm mistake --deletion \d+ --new-name rescued$/);
  await submit(page, "Restore VM");
  await expect(stateOf(page)).toHaveText("Stopped");
  expect((await cluster.vm("rescued")).spec.disks).toMatchObject(disks.map(({ path }) => ({ path })));
});

test("a deleted image returns", async ({ admin: page, cluster }) => {
  await cluster.ctl("image", "import", await buildEchoImage(cluster.directory), "--name", "regretted");
  await page.goto("/#/images");
  await expect(await openDialog(page, "Actions for regretted", "Delete")).toContainText("images stay in the trash");
  await submit(page, "Delete");
  await page.goto("/#/storage/trash");
  await expect(rowOf(page, "Trash", "regretted")).toContainText("Image deleted");
  await button(rowOf(page, "Trash", "regretted"), "Restore image").click();
  await submit(page, "Restore image");
  await cluster.ctl("image", "verify", "regretted");
  await cluster.ctl("image", "delete", "regretted", "--yes");
});

test("only the confirmed files leave the trash", async ({ admin: page, cluster }) => {
  const discard = async (name: string) => {
    await cluster.createVm(name);
    const [disk] = (await cluster.vm(name)).spec.disks;
    await cluster.ctl("vm", "delete", name, "--yes");
    return disk?.path ?? "";
  };
  const [retained, purged] = [await discard("retained"), await discard("purged")];
  await page.goto("/#/storage/trash");
  const dialog = await openDialog(page, `Actions for ${retained}`, "Retain only this file");
  await submit(page, "Retain file");
  await expect(rowOf(page, "Trash", retained)).toHaveCount(0);
  await cluster.ctl("volume", "delete-file", "vol-a", retained, "--yes");
  await expect(rowOf(page, "Trash", retained)).toContainText("File deleted");
  await openDialog(page, `Actions for ${purged}`, "Delete permanently");
  await submit(page, "Delete permanently");
  await expect(rowOf(page, "Trash", purged)).toHaveCount(0);
  await expect(rowOf(page, "Trash", retained)).toBeVisible();

  await field(await openDialog(page, "Empty trash"), "Volume").selectOption("vol-a");
  await expect(dialog).toContainText("This permanently deletes");
  const late = await discard("late");
  await submit(page, "Delete permanently");
  expect(await cluster.json("volume", "trash", "list", "vol-a")).toMatchObject([{ path: late }]);
});

test("a retained file is deleted past the trash", async ({ admin: page, cluster }) => {
  await cluster.createVm("detached");
  const path = (await cluster.vm("detached")).spec.disks[0]?.path ?? "";
  await cluster.ctl("vm", "delete", "detached", "--keep-disks", "--yes");
  await page.goto("/#/storage/volumes/vol-a");
  await button(rowOf(page, "Files", path), "Delete").click();
  const dialog = page.getByRole("dialog");
  await field(dialog, "Delete permanently").check();
  expect(await commandOf(dialog)).toMatch(/delete-file vol-a \S+ --purge$/);
  await submit(page, "Delete file");
  await expect(rowOf(page, "Files", path)).toHaveCount(0);
});
