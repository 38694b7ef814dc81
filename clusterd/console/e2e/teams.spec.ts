// What a team sees of its quota and its VMs.

import { writeFile } from "node:fs/promises";
import { join } from "node:path";

import { button, expect, fill, openDialog, rowOf, signInWithToken, submit, test } from "./support/test.ts";

test("a viewer sees a quota's usage, but no hidden user data", async ({ admin: page, cluster }) => {
  const userData = join(cluster.directory, "user-data");
  await writeFile(userData, "#cloud-config\npassword: planted\n");
  const vm = ["--firmware", "bios", "--memory", "64", "--disk", "vol-a:1MiB", "--no-start"];
  await cluster.ctl("vm", "create", "till", ...vm, "--tag", "shop", "--user-data", userData);
  await page.goto("/#/quotas");
  await fill(await openDialog(page, "Add quota"), { Tag: "shop", vCPUs: "4", Memory: "1G" });
  await submit(page, "Save");
  await page.goto("/#/vms/till/hardware");
  const cloudInit = page.getByRole("region", { name: "Cloud-init" });
  await expect(cloudInit).toContainText("planted");

  await button(page, "Sign out").click();
  await signInWithToken(page, (await cluster.createToken("vic", "viewer")).token);
  await expect(cloudInit).toContainText("Hidden from viewers");
  await expect(cloudInit).not.toContainText("planted");
  await page.goto("/#/quotas");
  await expect(rowOf(page, "Quotas", "shop")).toContainText(/1 of 4\s*64 MiB of 1 GiB.*no limit/);
  await expect(button(page, "Add quota")).toBeDisabled();

  await cluster.ctl("quota", "remove", "shop", "--yes");
});

test("an admin gives a team its lists", async ({ admin: page, cluster }) => {
  await cluster.ctl("token", "create", "lab-ci", "--role", "operator", "--tag", "lab");
  await page.goto("/#/teams");
  await expect(rowOf(page, "Teams", "lab")).toContainText(/None\s*None\s*None/);
  const dialog = await openDialog(page, "Add team");
  await fill(dialog, { Tag: "lab", VLANs: "30-39" });
  await dialog.getByRole("checkbox", { name: "vol-a", exact: true }).check();
  await submit(page, "Save");
  await expect(rowOf(page, "Teams", "lab")).toContainText(/None\s*30-39\s*vol-a/);

  await cluster.ctl("team", "remove", "lab");
});
