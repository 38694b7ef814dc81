// Replicating a VM to a second cluster, and using the replica of that cluster's VM.

import { Cluster } from "./support/cluster.ts";
import { button, commandOf, expect, field, fill, openDialog, rowOf, submit, test } from "./support/test.ts";

let peer: Cluster;

test.beforeAll(async () => {
  peer = await Cluster.start(() => Promise.resolve(""));
});

test.afterAll(async () => {
  await peer.stop();
});

test("a VM is replicated, switched, tested and failed over", async ({ admin: page, cluster }) => {
  const invitation = await cluster.ctl("remote", "add", "west", "--volume", "vol-a", "-o", "json");
  await peer.ctl("remote", "add", "east", /BP1\.[\w-]+/.exec(invitation)?.[0] ?? "", "--volume", "vol-a");
  await cluster.runVm("db", "n1");

  await page.goto("/#/replicas");
  const dialog = await openDialog(page, "Replicate VMs");
  await fill(dialog, { VMs: "db", Interval: "30s" });
  await field(dialog, "Freeze the file systems for each point").check();
  await expect(field(dialog, "Remote")).toHaveValue("west");
  await cluster.shell(`${await commandOf(dialog)} --dry-run`);
  await submit(page, "Replicate");
  const row = rowOf(page, "Replicas", "db");
  await expect(row).toContainText(/Primary.*west.*Current.*\d m?s/);
  expect(await cluster.json("replica", "show", "db")).toMatchObject({ sending: { every_s: 30, quiesce: true } });

  await expect(row).toContainText("Never");
  await openDialog(page, "Actions for db", "Verify");
  await submit(page, "Verify");
  await expect(row).not.toContainText("Never");

  await openDialog(page, "Actions for db", "Switch");
  await submit(page, "Switch");
  await expect(row).toContainText(/Replica.*Current/);
  await fill(await openDialog(page, "Actions for db", "Edit"), { "Older points to keep": "3" });
  await submit(page, "Save");
  expect(await cluster.json("replica", "show", "db")).toMatchObject({ retention: { keep: 3 } });

  await openDialog(page, "Actions for db", "Test");
  await submit(page, "Test");
  await expect(async () => expect((await cluster.vm("db-test")).state).toBe("running")).toPass();

  await expect(await openDialog(page, "Actions for db", "Fail over")).toContainText("If west is only cut off");
  await submit(page, "Fail over");
  await expect(row).toContainText("Primary");
  await expect.poll(async () => (await peer.vm("db")).state).toBe("stopped");

  await openDialog(page, "Actions for db", "End replication");
  await submit(page, "End replication");
  await expect(button(page, "Actions for db")).toHaveCount(0);
  await cluster.ctl("remote", "remove", "west", "--yes");
});
