// What an open console shows when a node, the quorum or its own daemon fails.

import { button, expect, rowOf, stateOf, test } from "./support/test.ts";

test("the list shows a VM's failover after its node is killed", async ({ admin: page, cluster }) => {
  await cluster.runVm("survivor", "n3");
  await page.goto("/#/vms");
  const row = rowOf(page, "Virtual machines", "survivor");
  await expect(row).toContainText(/Running\s*n3/);

  await cluster.kill("n3");
  await expect(row).toContainText(/Running\s*n[12]/);
  await row.getByRole("link", { name: "survivor" }).click();
  await expect(page.getByRole("region", { name: "Why is it here?" })).toContainText(/lost|failover/);
  await page.goto("/#/nodes/n3");
  await expect(stateOf(page)).toHaveText("Lost");
  await expect(page.getByRole("alert")).toContainText("n3 stopped responding");
  await expect(page.getByRole("group", { name: "CPU load" })).toContainText("Unknown");
  await expect(button(page, "Drain")).toBeHidden();

  await cluster.restart("n3");
  await expect(stateOf(page)).toHaveText("Up");
});

test("without a quorum, the console says so and is read-only", async ({ admin: page, cluster }) => {
  await cluster.createVm("kept");
  await cluster.killDaemon("n2");
  await cluster.killDaemon("n3");
  const banner = page.getByRole("alert").filter({ hasText: "No quorum: the console is read-only" });
  await expect(banner).toContainText("pause until it returns");
  await expect(page.getByRole("group", { name: "Node n2" }).locator(".badge")).toHaveText("Unknown");
  await expect(page.getByText("leader", { exact: true })).toBeHidden();
  await expect(page.getByText("Node suspect")).toBeHidden();

  await page.goto("/#/vms");
  await page.reload();
  await expect(banner).toBeVisible();
  await expect(rowOf(page, "Virtual machines", "kept")).toContainText("Stopped");
  await expect(button(page, "Create VM")).toBeDisabled();
  await expect(button(page, "Start kept")).toHaveAttribute("title", "Unavailable without a quorum");

  await cluster.restart("n2");
  await cluster.restart("n3");
  await expect(banner).toBeHidden();
  await expect(button(page, "Start kept")).toBeEnabled();
  await cluster.untilUp("n2");
  await cluster.untilUp("n3");
});

test("no event is lost or repeated when the serving daemon restarts", async ({ admin: page, cluster }) => {
  await page.goto("/#/events?q=tick-");
  await expect(page.getByText("No events match")).toBeVisible();
  const rows = page.getByRole("table", { name: "Events" }).getByRole("row").filter({ hasText: "vm.created" });
  await cluster.createVm("tick-before");
  await expect(rows).toHaveCount(1);

  await cluster.killDaemon("n1");
  const banner = page.getByRole("alert").filter({ hasText: "Node n1 is unreachable" });
  await expect(banner).toBeVisible();
  // The other two may have to elect a leader first.
  await expect(() => cluster.createVm("tick-during", "--request-id", "tick-during")).toPass();
  await cluster.createVm("tick-still");
  await cluster.restart("n1");
  await expect(banner).toBeHidden();
  await cluster.untilUp("n1");
  await cluster.createVm("tick-after");

  await expect(rows).toHaveText([/tick-after/, /tick-still/, /tick-during/, /tick-before/]);
});
