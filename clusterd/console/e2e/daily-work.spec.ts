// Actions on many VMs, notes, kept disks and cloud-init, and the layout in small windows.

import { keysOf, LAYOUTS, parseCombination } from "../src/pages/vm/console/keyboard.ts";
import { button, commandOf, expect, field, fill, openDialog, rowOf, submit, test } from "./support/test.ts";

test("an action on the selected VMs has a result for each", async ({ admin: page, cluster }) => {
  await cluster.createVm("bulk-1", "--protected");
  await Promise.all(["bulk-2", "bulk-3", "other"].map((name) => cluster.createVm(name)));
  await page.goto("/#/vms");
  await field(page, "Select bulk-1").click();
  await field(page, "Select other").click({ modifiers: ["Shift"] });
  const bar = page.getByRole("group", { name: "Selected VMs", exact: true });
  await expect(bar).toContainText("4 selected");
  await field(page, "Search VMs").fill("bulk");
  await expect(bar).toContainText("3 selected");

  const dialog = page.getByRole("dialog");
  const choose = async (...names: string[]) => {
    for (const name of names) await button(bar, name).click();
    await expect(dialog).toBeVisible();
  };
  const run = async (action: string, summary = "3 of 3 VMs done") => {
    await expect(dialog.locator("form :invalid")).toHaveCount(0);
    await button(dialog, action).click();
    await expect(dialog.getByRole("status")).toHaveText(summary);
  };
  const runAndClose = async (action: string) => {
    await run(action);
    await submit(page, "Close");
  };

  await choose("More", "Change tags");
  await field(dialog, "Add tags").fill("batch");
  const command = await commandOf(dialog);
  await runAndClose("Tag");
  await cluster.shell(command.replace("batch", "typed").replace("each", "each --yes"));
  expect(await cluster.vm("bulk-3")).toMatchObject({ spec: { tags: ["batch", "typed"] } });

  await choose("Start");
  await runAndClose("Start");
  await choose("Migrate");
  await field(dialog, "Destination").selectOption("n2");
  await runAndClose("Migrate");
  for (const name of ["bulk-1", "bulk-2", "bulk-3"]) expect(await cluster.vm(name)).toMatchObject({ node: "n2" });
  await choose("Stop");
  await runAndClose("Stop");
  await choose("More", "Take snapshots");
  await field(dialog, "Name").fill("all");
  await runAndClose("Snapshot");
  expect(await cluster.vm("bulk-2")).toMatchObject({ state: "stopped", snapshots: [{ name: "all", taken: true }] });

  await choose("More", "Delete");
  await field(dialog, "Number of VMs to delete").fill("3");
  await run("Delete", "2 of 3 VMs done, 1 failed");
  await expect(rowOf(page, "Results", "bulk-1")).toContainText("turn off its deletion protection");
  await cluster.ctl("vm", "set", "bulk-1", "--protected=false");
  await run("Retry 1 VM", "1 of 1 VM done");
  expect(await cluster.json("vm", "list")).toMatchObject([{ name: "other", spec: { tags: [] } }]);
});

test("notes and a password are edited, and a detached disk is attached again", async ({ admin: page, cluster }) => {
  const disks = ["--disk", "vol-a:1MiB", "--disk", "vol-a:3MiB"];
  await cluster.ctl("vm", "create", "edited", "--firmware", "bios", "--memory", "64", ...disks, "--no-start");
  await page.goto("/#/vms/edited");
  const notes = "<b>Owner</b>: Ann\nsee: clusterctl vm show";
  const dialog = await openDialog(page, "Add notes");
  await field(dialog, "Notes").fill(notes);
  await submit(page, "Save");
  await expect.poll(() => page.locator(".vm-notes").innerText()).toBe(notes);

  await page.getByRole("link", { name: "Hardware" }).click();
  await fill(await openDialog(page, "Add cloud-init"), { Password: "correct horse" });
  expect(await commandOf(dialog)).toBe("clusterctl vm set edited --ask-password");
  await submit(page, "Save");
  await fill(await openDialog(page, "Edit cloud-init"), { User: "ann" });
  await submit(page, "Save");
  const edited = JSON.stringify((await cluster.vm("edited")).spec);
  expect(edited).toMatch(/\$6\$.*ann.*"generation":2/);
  expect(edited).not.toContain("horse");

  const disk = rowOf(page, "Disks", "3 MiB");
  const path = await disk.locator("code").innerText();
  const detach = async () => {
    await button(disk, "Detach").click();
    await submit(page, "Detach");
    await expect(disk).toBeHidden();
  };
  await detach();
  await field(await openDialog(page, "Add disk"), "Contents").selectOption(path);
  await submit(page, "Add disk");
  await expect(disk).toContainText(path);
  await detach();

  await page.goto("/#/vms");
  await field(await openDialog(page, "Create VM"), "Name").fill("heir");
  await dialog.getByRole("radio", { name: "Kept disk" }).check();
  await field(dialog, "Contents").selectOption(path);
  await field(dialog, "Firmware").selectOption("BIOS");
  await field(dialog, "Start the VM now").uncheck();
  await submit(page, "Create VM");
  expect(await cluster.vm("heir")).toMatchObject({ spec: { disks: [{ path, size_bytes: 3 << 20 }] } });
});

test("small windows show all sections, the current tab and the row actions", async ({ admin: page, cluster }) => {
  await cluster.createVm("small");
  // The height that a browser leaves of 768 pixels.
  await page.setViewportSize({ width: 1366, height: 650 });
  await page.goto("/#/vms");
  const dialog = await openDialog(page, "Create VM");
  await expect(button(dialog, "Add interface")).toBeInViewport({ ratio: 1 });
  await expect(field(dialog, "Memory")).toBeInViewport({ ratio: 1 });
  await expect(dialog.getByText("Cloud-init:")).toBeInViewport({ ratio: 1 });
  await button(dialog, "Cancel").click();

  await page.setViewportSize({ width: 390, height: 844 });
  await expect(button(page, "Actions for small")).toBeInViewport({ ratio: 1 });
  await page.goto("/#/vms/small/activity");
  await expect(page.getByRole("link", { name: "Activity" })).toBeInViewport({ ratio: 0.9 });
});

test("each layout has a key for its printable characters", () => {
  const codeOf = (character: string, layout: keyof typeof LAYOUTS) =>
    keysOf(character, layout)?.map(([, code]) => code);
  const ascii = Array.from({ length: 95 }, (_, index) => String.fromCharCode(32 + index));
  const missing = Object.keys(LAYOUTS).map((layout) =>
    ascii.filter((character) => !codeOf(character, layout as keyof typeof LAYOUTS)).join(""),
  );
  expect(missing).toEqual(["", "", "^`", "`~"]);
  expect(codeOf("?", "English (US)")).toEqual(["ShiftLeft", "Slash"]);
  expect(codeOf("\\", "English (UK)")).toEqual(["IntlBackslash"]);
  expect(["z", "@", "~", "|", "€"].map((it) => codeOf(it, "German")?.at(-1))).toEqual([
    ...["KeyY", "KeyQ", "BracketRight", "IntlBackslash", "KeyE"],
  ]);
  expect(["#", "@", "\\", "m", "€"].map((it) => codeOf(it, "French")?.at(-1))).toEqual([
    ...["Digit3", "Digit0", "Digit8", "Semicolon", "KeyE"],
  ]);
  expect(parseCombination("ctrl + Alt+F12", "German")?.map(([, code]) => code)).toEqual([
    ...["ControlLeft", "AltLeft", "F12"],
  ]);
  expect(parseCombination("Ctrl+Nothing", "German")).toBeUndefined();
});
