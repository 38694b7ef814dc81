// Validating the cluster, a node's network and storage, and renaming a node.

import { button, commandOf, expect, field, fill, openDialog, rowOf, submit, test } from "./support/test.ts";

test("validation and the node's page report a missing bridge", async ({ admin: page, cluster }) => {
  await cluster.ctl("network", "add", "lab", "--bridge", "br-absent", "--on", "n2=br-other");
  await page.goto("/#/nodes");
  const dialog = await openDialog(page, "Validate cluster");
  await button(dialog, "Validate").click();
  await expect(rowOf(page, "Results", "bridge br-absent")).toContainText(/n1\s*n3.*Warning/);
  await field(dialog, "Show passed checks").check();
  // A busy host can measure a longer settle time than the recorded one.
  await expect(rowOf(page, "Results", "vol-a")).toContainText(/rejects former owners|found gid-token/);
  await submit(page, "Close");

  await page.goto("/#/nodes/n2/connections");
  await expect(rowOf(page, "Cluster interfaces", "mtu")).toContainText("on lo");
  await expect(rowOf(page, "Storage paths", "volume vol-a")).toContainText("reachable and writable");
  await expect(rowOf(page, "Bridges", "bridge br-other")).toContainText("does not exist");
  await expect(rowOf(page, "VM networks", "lab")).toContainText("br-other");
  await cluster.ctl("network", "remove", "lab", "--yes");
});

test("a node's page follows its new name", async ({ admin: page, cluster }) => {
  await page.goto("/#/nodes/n3");
  const dialog = await openDialog(page, "More actions for n3", "Rename");
  await fill(dialog, { "New name": "rack-3" });
  await submit(page, "Rename");

  await fill(await openDialog(page, "More actions for rack-3", "Rename"), { "New name": "n3" });
  await field(dialog, "Let other nodes take its former names").check();
  await cluster.shell(await commandOf(dialog));
  await cluster.untilUp("n3");
});

test("a node is cordoned and returned to service", async ({ admin: page, cluster }) => {
  await page.goto("/#/nodes/n2");
  await openDialog(page, "More actions for n2", "Cordon");
  await submit(page, "Cordon");
  expect(await cluster.ctl("node", "list")).toContain("cordoned");

  await page.setViewportSize({ width: 1200, height: 800 });
  await page.goto("/#/nodes");
  const row = page.getByRole("row", { name: /^n2/ });
  await expect(row.getByRole("button", { name: "Uncordon" })).toBeInViewport({ ratio: 0.99 });
  await openDialog(page, "Uncordon");
  await submit(page, "Uncordon");
  await cluster.untilUp("n2");
});
