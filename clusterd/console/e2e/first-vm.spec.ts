// The life of a QEMU guest from the browser alone: upload, create, type, drain, back up, delete and restore.

import type { Page } from "@playwright/test";

import { buildEchoImage } from "./support/guest.ts";
import { button, expect, field, openDialog, rowOf, stateOf, submit, submitOperation, test } from "./support/test.ts";

const terminal = (page: Page) => page.locator(".xterm-rows");
const connected = (page: Page) => page.locator(".vm-console").getByText("Connected", { exact: true });

/** The guest writes gray on black, so the number grows with every character. */
function litPixels(page: Page): Promise<number> {
  return page.locator(".vm-display canvas:not(.still)").evaluate((canvas: HTMLCanvasElement) => {
    if (canvas.width === 0) return 0;
    const { data } = canvas.getContext("2d")?.getImageData(0, 0, canvas.width, canvas.height) ?? { data: [] };
    let lit = 0;
    for (let red = 0; red < data.length; red += 4) if ((data[red] ?? 0) > 100) lit++;
    return lit;
  });
}

test("a VM is created, used through a drain and a daemon restart, and restored", async ({
  admin: page,
  context,
  cluster,
}) => {
  await test.step("upload an image and create a VM from it", async () => {
    await page.goto("/#/vms");
    const dialog = await openDialog(page, "Create VM");
    await field(dialog, "Name").fill("first");
    const chooser = page.waitForEvent("filechooser");
    await button(dialog, "Upload a file").click();
    await (await chooser).setFiles(await buildEchoImage(cluster.directory));
    await field(dialog, "Firmware").selectOption("BIOS");
    await field(dialog, "Memory").fill("64M");
    await field(dialog, "Node").selectOption("n2");
    await submit(page, "Create VM");
    await expect(stateOf(page)).toHaveText("Running");
  });

  const serial = await context.newPage();
  const screen = await context.newPage();
  // After the first click, neither console is clicked again: they must keep the focus.
  const typeOnBoth = async (key: string, word: string) => {
    let before = 0;
    await expect(async () => {
      await expect(connected(screen)).toBeVisible();
      before = await litPixels(screen);
      expect(before).toBeGreaterThan(0);
    }).toPass();
    await screen.keyboard.press(key);
    await expect(terminal(serial)).toContainText(`[${key}]`);
    await expect.poll(() => litPixels(screen)).toBeGreaterThan(before);
    await serial.keyboard.type(word);
    await expect(terminal(serial)).toContainText(word.toUpperCase());
  };

  await test.step("type on the serial console and on the screen", async () => {
    await serial.goto("/#/vms/first/serial");
    await expect(terminal(serial)).toContainText("echo guest ready");
    await serial.locator(".xterm-screen").click();
    await screen.goto("/#/vms/first/screen");
    await expect(connected(screen)).toBeVisible();
    await screen.locator(".vm-display canvas").click();
    await typeOnBoth("x", "one");
  });

  await test.step("drain its node with both consoles open", async () => {
    await page.goto("/#/nodes/n2");
    await openDialog(page, "Drain");
    await expect(rowOf(page, "Drain plan", "first")).toContainText("Live migration");
    // A key pressed before the screen has reconnected would go to the old node.
    await Promise.all([screen.waitForEvent("websocket"), submit(page, "Start drain")]);
    await expect(page.getByText("Safe to power off", { exact: true })).toBeVisible();
    expect((await cluster.vm("first")).node).not.toBe("n2");
    await typeOnBoth("y", "two");
    await openDialog(page, "Uncordon");
    await submit(page, "Uncordon");
  });

  await test.step("restart the daemon that serves the consoles", async () => {
    // On n1, the VM would fail over if the restart were slow.
    await cluster.ctl("migrate", "first", "--to", "n2");
    await cluster.killDaemon("n1");
    await expect(connected(serial)).toBeHidden();
    await expect(connected(screen)).toBeHidden();
    await cluster.restart("n1");
    await cluster.untilUp("n1");
    await typeOnBoth("z", "three");
    // No output is lost or repeated, and the guest has not rebooted.
    await expect(terminal(serial)).toHaveText(/^echo guest ready\s*\[x\]ONE\[y\]TWO\[z\]THREE\s*$/);
  });

  await test.step("paste text and send keys to the screen", async () => {
    const dialog = await openDialog(screen, "Paste text");
    await field(dialog, "Text").fill("é");
    await button(dialog, "Type it").click();
    await expect(dialog).toContainText("This layout has no key");
    await field(dialog, "Text").fill("aZ $|");
    await submit(screen, "Type it");
    await field(await openDialog(screen, "Send keys", "Other keys"), "Keys").fill("shift+q");
    await submit(screen, "Send");
    await expect(terminal(serial)).toContainText("[a][Z][ ][$][|][Q]");
    await expect(screen.locator(".vm-display canvas")).toBeFocused();
  });

  await test.step("leave each console with the keyboard", async () => {
    await serial.keyboard.press("Control+]");
    await expect(button(serial, "Full screen")).toBeFocused();
    await screen.keyboard.press("Control+]");
    await expect(button(screen, "Ctrl+Alt+Del")).toBeFocused();
    // The BIOS reboots on these keys.
    await screen.keyboard.press("Enter");
    await expect(terminal(serial)).toHaveText(/THREE.*echo guest ready/s);
    await screen.close();
    await serial.close();
  });

  await test.step("back it up and delete it", async () => {
    await page.goto("/#/vms/first/backups");
    await field(await openDialog(page, "Back up now"), "Destination volume").selectOption("vol-a");
    await submitOperation(page, "Back up");
    await expect(rowOf(page, "Backups", "Full")).toBeVisible();
    await field(await openDialog(page, "Stop"), "Power off immediately").check();
    await submit(page, "Power off");
    await expect(stateOf(page)).toHaveText("Stopped");
    await openDialog(page, "More", "Delete");
    await submit(page, "Delete");
    await expect(page.getByText("No virtual machines yet")).toBeVisible();
  });

  await test.step("restore it, with what was typed on its disk", async () => {
    await page.goto("/#/backups?q=first");
    await expect(rowOf(page, "Backups", "Deleted")).toContainText("first");
    await openDialog(page, "Restore");
    await submitOperation(page, "Restore");
    await page.goto("/#/vms/first/serial");
    await expect(terminal(page)).toContainText("echo guest ready");
    await page.locator(".xterm-screen").click();
    await page.keyboard.type("?");
    await expect(terminal(page)).toContainText("<onetwothree>");
  });

  await test.step("the guest's colors are shown, and its markup is not", async () => {
    await page.keyboard.insertText("\x1b[38;2;255;0;0m<b>red</b>?");
    await expect(terminal(page).getByText("<b>red</b>").last()).toHaveCSS("color", "rgb(255, 0, 0)");
    await expect(terminal(page).locator("b")).toHaveCount(0);
  });
});
