// A QEMU guest's CPU and memory options, and adding to it while it runs.

import { button, expect, fill, openDialog, stateOf, submit, test } from "./support/test.ts";

test("a VM with a maximum grows while it runs", async ({ admin: page, cluster }) => {
  await cluster.ctl(
    "vm",
    "create",
    "app",
    "--no-start",
    "--firmware",
    "bios",
    "--memory",
    "128",
    "--disk",
    "vol-a:1MiB",
  );
  await page.goto("/#/vms/app/hardware");
  const dialog = await openDialog(page, "Change options");
  await fill(dialog, { "Maximum vCPUs": "4", "Maximum memory": "1G", Sockets: "3" });
  await button(dialog, "Save").click();
  await expect(dialog.getByRole("alert")).toContainText("must equal 4");
  await fill(dialog, { Sockets: "2", "CPU weight": "50" });
  await expect(dialog).toContainText("--max-cpu 4");
  await submit(page, "Save");
  await expect(page.getByRole("main")).toContainText("2 sockets × 2 cores × 1 thread");

  await cluster.ctl("vm", "start", "app");
  await expect(stateOf(page)).toHaveText("Running");
  await fill(await openDialog(page, "Edit"), { vCPUs: "2", Memory: "256M" });
  await expect(dialog).toContainText("An increase up to 4 applies immediately");
  await submit(page, "Save");
  expect(await cluster.vm("app")).toMatchObject({ state: "running", vcpus: 2, memory_mib: 256 });
  await cluster.ctl("vm", "stop", "app", "--force");
});
