// Restores a file from a backup.

import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";

import { run } from "./support/cluster.ts";
import { button, expect, openDialog, rowOf, test } from "./support/test.ts";

test("a file is downloaded from a backup", async ({ admin: page, cluster }) => {
  const hasGuestfish = await run("guestfish", ["--version"]).then(Boolean, () => false);
  test.skip(!hasGuestfish, "guestfish is not installed");
  test.setTimeout(600_000);
  const name = "<b>report `ü` #1.txt";
  const tree = join(cluster.directory, "tree");
  const image = join(cluster.directory, "files.raw");
  await mkdir(join(tree, "home/ann"), { recursive: true });
  await writeFile(join(tree, "home/ann", name), "last night");
  await run("mke2fs", ["-q", "-t", "ext4", "-L", "data", "-d", tree, image, "8M"]);
  await cluster.ctl("vm", "create", "files", "--image", image, "--firmware", "bios", "--memory", "64");
  await cluster.ctl("vm", "stop", "files", "--force", "--yes");
  const backup = await cluster.json<{ name: string }>("vm", "backup", "files", "--to-volume", "vol-a");

  await page.goto("/#/vms/files/backups");
  const dialog = await openDialog(page, `Actions for ${backup.name}`, "Browse files");
  await expect(rowOf(page, "File systems", "/dev/sda")).toContainText(/data\s*ext4/, { timeout: 500_000 });
  for (const place of ["/dev/sda", "home", "ann"]) await button(dialog, place).click({ timeout: 60_000 });
  await expect(rowOf(page, "Files", name)).toContainText("10 B");
  const started = page.waitForEvent("download");
  await button(dialog, `Download ${name}`).click();
  const download = await started;
  expect(await readFile(await download.path(), "utf8")).toBe("last night");
  expect(download.suggestedFilename()).toContain("report `ü` #1.txt");
});
