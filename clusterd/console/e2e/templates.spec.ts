// Images from snapshots and URLs, described and scheduled snapshots, and clones with other tags.

import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

import { button, expect, field, fill, openDialog, rowOf, submit, submitOperation, test } from "./support/test.ts";
import { distantTime } from "./support/times.ts";

test("a VM becomes a template", async ({ admin: page, cluster }) => {
  await cluster.ctl("vm", "create", "base", "--no-start", "--firmware", "bios", "--disk", "vol-a:1MiB", "--tag", "old");
  await page.goto("/#/vms/base/snapshots");
  await fill(await openDialog(page, "Take snapshot"), { Name: "clean", Description: "<b>first</b>" });
  await submit(page, "Take snapshot");
  const snapshot = rowOf(page, "Snapshots", "clean");
  await expect(snapshot).toContainText("<b>first</b>");
  await field(await openDialog(page, "Actions for clean", "Edit description"), "Description").fill("second");
  await submit(page, "Save");
  await expect(snapshot).toContainText("second");

  await openDialog(page, "Actions for clean", "Make image");
  await submitOperation(page, "Make image");
  const schedule = { Name: "yearly", Interval: "366d", "Time (UTC)": distantTime() };
  await fill(await openDialog(page, "Add snapshot schedule"), schedule);
  await submit(page, "Save");
  await expect(rowOf(page, "Snapshot schedules", "yearly")).toContainText("7 daily");
  await openDialog(page, "Remove");
  await submit(page, "Remove");

  await field(await openDialog(page, "More", "Clone"), "Tags").fill("new");
  await submitOperation(page, "Clone");
  expect(await cluster.vm("base-copy")).toMatchObject({ spec: { tags: ["new"] } });

  const server = createServer((_, response) => response.end(Buffer.alloc(1 << 20, 0x80)));
  await new Promise<void>((listening) => server.listen(0, "127.0.0.1", listening));
  await page.goto("/#/images");
  const dialog = await openDialog(page, "Download from URL");
  await field(dialog, "URL").fill(`http://127.0.0.1:${(server.address() as AddressInfo).port}/Tiny_OS.raw?a=b`);
  await expect(field(dialog, "Name")).toHaveValue("tiny-os");
  await submitOperation(page, "Download").finally(() => server.close());
  for (const image of ["base-clean", "tiny-os"]) {
    await expect(button(rowOf(page, "Images", image), "Create VM")).toBeVisible();
    await cluster.ctl("image", "delete", image, "--yes");
  }
});
