// A VM that shares its image, and then becomes independent of it.

import { buildEchoImage } from "./support/guest.ts";
import { button, expect, field, fill, openDialog, stateOf, submit, test } from "./support/test.ts";

test("a linked VM keeps its image until it is unlinked", async ({ admin: page, cluster }) => {
  await cluster.ctl("image", "import", await buildEchoImage(cluster.directory), "--name", "shared-base");
  await page.goto("/#/vms");
  const dialog = await openDialog(page, "Create VM");
  await fill(dialog, { Name: "thin", Memory: "64M" });
  await field(dialog, "Image").selectOption("shared-base");
  await field(dialog, "Firmware").selectOption("BIOS");
  await field(dialog, "Keep sharing the image").check();
  await expect(dialog).toContainText("--linked");
  await submit(page, "Create VM");
  await expect(stateOf(page)).toHaveText("Running");

  const card = page.getByRole("region", { name: "Image", exact: true });
  await expect(card).toContainText("Disk 0 is linked to shared-base");
  await expect(cluster.ctl("-y", "image", "delete", "shared-base")).rejects.toThrow("VM thin");
  await cluster.ctl("vm", "stop", "thin", "--force");
  await expect(card).toContainText("Starting the VM first is much faster");
  await cluster.ctl("vm", "start", "thin");
  await expect(stateOf(page)).toHaveText("Running");
  await expect(card).not.toContainText("much faster");
  await button(card, "Unlink").click();
  await expect(page.locator("main section", { hasText: "shared-base" })).toHaveCount(0);
  await cluster.ctl("-y", "image", "delete", "shared-base");
  await cluster.ctl("vm", "stop", "thin", "--force");
});
