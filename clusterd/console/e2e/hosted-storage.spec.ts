// Storage that the nodes serve themselves: named servers, Ceph's state, and a drain that waits for it.

import type { Page } from "@playwright/test";

import { commandOf, expect, field, openDialog, submit, test } from "./support/test.ts";

/** The test cluster has no Ceph, so this alters a real reply. Later changes to `changes` take effect too. */
async function alter(page: Page, path: string, changes: object): Promise<void> {
  const real = await page.evaluate(async (path) => (await (await fetch(path)).json()) as object, path);
  await page.route(`**${path}`, (route) => route.fulfill({ json: { ...real, ...changes } }));
}

test("the loss of a volume's named server is not tolerated", async ({ admin: page, cluster }) => {
  await cluster.runVm("served", "n1");
  await page.goto("/#/storage/volumes/vol-a");
  const dialog = await openDialog(page, "Actions", "Change servers");
  await field(dialog, "n2").check();
  await expect.poll(() => commandOf(dialog)).toBe("clusterctl volume set vol-a --served-by n2");
  await submit(page, "Save");
  const details = page.getByRole("region", { name: "Details" });
  await details.getByRole("link", { name: "n2" }).click();
  await expect(details.getByRole("link", { name: "vol-a" })).toBeVisible();

  await page.goto("/#/ha");
  const whatIf = page.getByRole("region", { name: "What if nodes fail?" });
  await field(whatIf, "n2").check();
  await expect(whatIf.getByRole("alert")).toContainText("volume vol-a");

  await page.goto("/#/storage/volumes/vol-a");
  await field(await openDialog(page, "Actions", "Change servers"), "n2").uncheck();
  await submit(page, "Save");
  await expect(details).not.toContainText("Served by");
});

test("Ceph's state is shown, and its words stay text", async ({ admin: page }) => {
  const check = "<img src=x> `1` osds down";
  await alter(page, "/v1/volumes/vol-a", {
    served_by: [{ node: "n2", volume: "vol-a", daemons: ["mon.b", "osd.1"], daemons_down: ["osd.1"], noout: true }],
    key_limits: ["locate the managers"],
    ceph: {
      health: "HEALTH_WARN",
      health_checks: [check],
      copies: 2,
      copies_min: 1,
      warning: "the pool has size 2 and min_size 1",
      placement_groups: 32,
      clean_placement_groups: 8,
      recovery_bytes_s: 0,
    },
  });
  await page.goto("/#/storage/volumes/vol-a");
  await expect(page.getByRole("region", { name: "Details" })).toContainText(/mon\.b\s*osd\.1 down\s*noout/);
  const card = page.getByRole("region", { name: "Ceph" });
  for (const text of ["Ceph warning", check, "min_size 1", "locate the managers"])
    await expect(card).toContainText(text);
  await expect(card.getByRole("progressbar")).toHaveAttribute("aria-valuenow", "25");
});

test("a drained node is not safe to power off until its storage agrees", async ({ admin: page }) => {
  const problem = "keep n2 powered on: Ceph (volume rbd) cannot spare its daemons";
  const storage = { problem, needs_action: false, recovery: "Ceph waits for osd.2", warnings: ["it lacks noout"] };
  const status = { state: "drained", power_off: problem, storage };
  await alter(page, "/v1/nodes/n2/drain", status);
  await page.goto("/#/nodes/n2");
  const card = page.getByRole("region", { name: "Drain", exact: true });
  for (const text of ["do not power it off yet", "cannot spare", "Waiting for the storage", "osd.2", "lacks noout"])
    await expect(card).toContainText(text);
  // Ceph's answer changes without an event.
  Object.assign(status, { power_off: "", storage: null });
  await expect(card).toContainText("Safe to power off");
});
