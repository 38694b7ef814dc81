// What an open console shows when a node, the quorum or its own daemon fails.

import { button, commandOf, expect, field, openDialog, rowOf, stateOf, submit, test } from "./support/test.ts";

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
  await expect(page.getByRole("group", { name: "CPU demand" })).toContainText("Unknown");
  await expect(button(page, "Drain")).toBeHidden();

  await cluster.restart("n3");
  await expect(stateOf(page)).toHaveText("Up");
});

test("a VM whose storage stalls is shown as impaired, with the cause", async ({ admin: page, cluster }) => {
  await cluster.runVm("stalled", "n2");
  await page.goto("/#/vms");
  const row = rowOf(page, "Virtual machines", "stalled");
  await cluster.stallStorage(true);
  try {
    await expect(row).toContainText("Impaired");
    await row.getByRole("link", { name: "stalled" }).click();
    await expect(stateOf(page)).toHaveText("Impaired");
    await expect(page.getByRole("alert").filter({ hasText: "Impaired" })).toContainText("vol-a");
  } finally {
    await cluster.stallStorage(false);
  }
  await expect(stateOf(page)).toHaveText("Running");
});

test("a node's links and its isolation are shown", async ({ admin: page, cluster }) => {
  await page.goto("/#/nodes");
  await expect(rowOf(page, "Nodes", "n3")).toContainText(/(\d) of \1 up/);
  await page.goto("/#/nodes/n3");
  await expect(rowOf(page, "Links of n3", cluster.address("n3"))).toContainText(/Up\s*Active/);

  // Cutting a link on loopback needs a network namespace, so the test alters the node's real reply instead.
  const node = await page.evaluate(async () => (await (await fetch("/v1/nodes/n3")).json()) as { links: object[] });
  const links = node.links.map((link) => ({ ...link, state: "down", active: false }));
  await page.route("**/v1/nodes/n3", (route) => route.fulfill({ json: { ...node, state: "isolated", links } }));
  await page.reload();
  await expect(stateOf(page)).toHaveText("Isolated");
  await expect(page.getByText("n3 is cut off from the cluster, but alive on shared storage")).toBeVisible();
  await expect(rowOf(page, "Links of n3", cluster.address("n3"))).toContainText("Down");
  await expect(page.getByRole("group", { name: "CPU demand" })).toContainText("Unknown");
  await expect(button(page, "Drain")).toBeHidden();
  await expect(await openDialog(page, "More actions for n3", "Confirm power-off")).toContainText("Power it off first");
});

test("the console lists the VMs that need a quorum, and sets a VM's isolation response", async ({
  admin: page,
  cluster,
}) => {
  await cluster.runVm("fenced", "n1");
  const guest = ["--self-check", "--dirty-rate", "1", "--working-set", "1"];
  await cluster.ctl("vm", "create", "diskless", "--memory", "32", ...guest);
  await page.goto("/#/ha");
  const card = page.getByRole("region", { name: "Without a quorum" });
  await expect(card.getByRole("link")).toHaveText(["diskless"]);
  await expect(card).toContainText("has no disk");

  await page.goto("/#/vms/fenced");
  const choose = async (response: string) => {
    const dialog = await openDialog(page, "Edit");
    await dialog.getByText("Starts and restarts").click();
    await field(dialog, "When its node is isolated").selectOption(response);
    return dialog;
  };
  const dialog = await choose("Restart elsewhere");
  await field(dialog, "Restart after").fill("2m");
  expect(await commandOf(dialog)).toBe("clusterctl vm set fenced --isolation-response restart --isolation-delay 2m");
  await submit(page, "Save");
  const policy = async () => (await cluster.vm("fenced")).spec.scheduling;
  expect(await policy()).toMatchObject({ isolation_response: "restart", isolation_delay_s: 120 });
  await page.reload();
  await choose("Cluster default");
  await submit(page, "Save");
  expect(JSON.stringify((await policy()) ?? {})).not.toContain("isolation");
});

test("without a quorum, the console says so and is read-only", async ({ admin: page, cluster }) => {
  await cluster.createVm("kept");
  await cluster.runVm("steady", "n1");
  await cluster.killDaemon("n2");
  await cluster.killDaemon("n3");
  const banner = page.getByRole("alert").filter({ hasText: "No quorum: the console is read-only" });
  await expect(banner).toContainText("VMs with a storage lease keep running");
  await expect(page.getByRole("group", { name: "Node n2" }).locator(".badge")).toHaveText("Unknown");
  await expect(page.getByText("leader", { exact: true })).toBeHidden();
  await expect(page.getByText("Node suspect")).toBeHidden();

  await page.goto("/#/vms");
  await page.reload();
  await expect(banner).toBeVisible();
  await expect(rowOf(page, "Virtual machines", "kept")).toContainText("Stopped");
  await expect(rowOf(page, "Virtual machines", "steady")).toContainText("Running");
  await expect(banner.getByRole("link", { name: "n2" })).toHaveAttribute(
    "href",
    new RegExp(`^${cluster.origin("n2")}/#/.*vms$`),
  );
  await expect(button(page, "Create VM")).toBeDisabled();
  await expect(button(page, "Start kept")).toHaveAttribute("title", "Unavailable without a quorum");
  await banner.getByRole("link", { name: "Other VMs" }).click();
  await expect(page.getByText("No running VM would pause")).toBeVisible();
  await page.goBack();

  await cluster.restart("n2");
  await cluster.restart("n3");
  await expect(banner).toBeHidden();
  await expect(button(page, "Start kept")).toBeEnabled();
  await cluster.untilUp("n2");
  await cluster.untilUp("n3");
});

test("while the serving daemon restarts, the page is stale and links to other nodes, and it misses no event", async ({
  admin: page,
  cluster,
}) => {
  const opened = Date.now();
  await page.goto("/#/events?q=tick-");
  await expect(page.getByText("No events match")).toBeVisible();
  const rows = page.getByRole("table", { name: "Events" }).getByRole("row").filter({ hasText: "vm.created" });
  await cluster.createVm("tick-before");
  await expect(rows).toHaveCount(1);

  await cluster.killDaemon("n1");
  const banner = page.getByRole("alert").filter({ hasText: "Node n1 is unreachable" });
  await expect(banner).toBeVisible();
  const killed = Date.now();
  await expect(banner).toContainText("The data shown is stale");
  const updated = Date.parse((await banner.locator("time").getAttribute("datetime")) ?? "");
  expect(updated).toBeGreaterThanOrEqual(opened);
  expect(updated).toBeLessThanOrEqual(killed);
  await expect(rows).toHaveCount(1);
  await expect(page.getByRole("main")).toHaveClass("stale");
  await expect(banner.getByRole("link")).toHaveText(["n2", "n3"]);
  // The other two may have to elect a leader first.
  await expect(() => cluster.createVm("tick-during", "--request-id", "tick-during")).toPass();
  await cluster.createVm("tick-still");
  await cluster.restart("n1");
  await expect(banner).toBeHidden();
  await expect(page.getByRole("main")).not.toHaveClass("stale");
  await cluster.untilUp("n1");
  await cluster.createVm("tick-after");

  await expect(rows).toHaveText([/tick-after/, /tick-still/, /tick-during/, /tick-before/]);
});

test("after its node is killed, the session continues on another node, once", async ({ admin: page, cluster }) => {
  const tile = page.getByRole("group", { name: "Node n1" }).locator(".badge");
  await Promise.all([page.waitForResponse("**/v1/session/handover"), page.reload()]);
  await expect(tile).toHaveText("Up");
  await cluster.kill("n1");
  const link = page.getByRole("alert").filter({ hasText: "Node n1 is unreachable" }).getByRole("link", { name: "n2" });
  await expect(link).toBeVisible();
  await expect(tile).toHaveText("Unknown");

  await page.evaluate(() => (location.hash = "#/?from=n1"));
  await expect(link).toHaveAttribute("href", /code=.*from/);
  const address = (await link.getAttribute("href")) ?? "";
  await link.click();
  await expect(button(page, "Sign out")).toBeVisible();
  await expect(page).toHaveURL(`${cluster.origin("n2")}/#/?from=n1`);
  const devTools = await page.context().newCDPSession(page);
  const { entries } = await devTools.send("Page.getNavigationHistory");
  expect(entries.map(({ url }) => url).join()).not.toContain("code=");

  await page.context().clearCookies();
  await page.goto("about:blank");
  await page.goto(address);
  await expect(page.getByRole("alert")).toContainText("already used");
  expect(page.url()).not.toContain("code=");

  await cluster.restart("n1");
  await cluster.untilUp("n1");
});

test("a proxy's error page means unreachable, and does not end the session", async ({ admin: page }) => {
  const banner = page.getByRole("alert").filter({ hasText: "The proxy cannot reach a node" });
  await expect(page.getByRole("group", { name: "Node n2" })).toBeVisible();
  for (const status of [502, 503, 504]) {
    await page.route("**/v1/**", (route) => route.fulfill({ status, contentType: "text/html", body: "<h1>Down</h1>" }));
    await page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
    await expect(banner).toBeVisible();
    await expect(banner.getByRole("link")).toHaveCount(0);
    await expect(page.getByRole("group", { name: "Node n2" })).toBeVisible();
    await page.unrouteAll({ behavior: "wait" });
    await page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
    await expect(banner).toBeHidden();
  }
  await expect(button(page, "Sign out")).toBeVisible();
});
