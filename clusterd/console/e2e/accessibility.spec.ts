// axe finds nothing serious on any page or in the main dialogs, in the light and the dark theme.

import { AxeBuilder } from "@axe-core/playwright";
import type { Page } from "@playwright/test";

import { button, expect, field, fill, openDialog, signInWithPassword, submit, test } from "./support/test.ts";
import { oneTimeCode } from "./support/totp.ts";

async function expectAccessible(page: Page): Promise<void> {
  // A new address is rendered by the next frame. Until then, the previous page would pass for it.
  await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve))));
  await expect(page.getByRole("heading", { level: 1 })).toBeVisible();
  await expect(page.getByRole("status", { name: "Loading", exact: true })).toHaveCount(0);
  await expect(page.getByText("Could not load this")).toHaveCount(0);
  for (const colorScheme of ["light", "dark"] as const) {
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    await expect(page.locator("html")).toHaveAttribute("data-theme", colorScheme);
    // The pages have no frames, which is all that the slower default mode adds.
    const axe = new AxeBuilder({ page }).setLegacyMode().options({ resultTypes: ["violations"] });
    // A theme changes only colors.
    if (colorScheme === "dark") axe.withRules(["color-contrast", "link-in-text-block"]);
    const findings = (await axe.analyze()).violations
      .filter(({ impact }) => impact === "serious" || impact === "critical")
      .flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => `${id}: ${html} ${failureSummary ?? ""}`));
    expect.soft(findings, `${page.url()} in the ${colorScheme} theme`).toEqual([]);
  }
}

async function expectAccessibleWithTabs(page: Page, address: string): Promise<void> {
  await page.goto(`/${address}`);
  await expectAccessible(page);
  const tabs = page.getByRole("navigation", { name: "Views" }).locator("a:not([aria-current])");
  for (const target of await tabs.evaluateAll((links: HTMLAnchorElement[]) => links.map(({ hash }) => hash))) {
    await page.goto(`/${target}`);
    await expectAccessible(page);
  }
}

test("the sign-in page", async ({ page }) => {
  await page.goto("/#/sign-in?error=denied");
  await expect(field(page, "Access token")).toBeVisible();
  await expectAccessible(page);
});

test("the steps of a password sign-in, and the account's dialogs", async ({ admin: page, cluster }) => {
  const password = "correct horse battery";
  await page.goto("/#/users");
  const dialog = await openDialog(page, "Add user");
  await fill(dialog, { Name: "axel", Password: password, "Repeat the password": password });
  await field(dialog, "Role").selectOption("admin");
  await field(dialog, "Require a second factor").check();
  await expectAccessible(page);
  await submit(page, "Add user");
  await button(page, "Sign out").click();
  await expect(field(page, "Password")).toBeVisible();
  await expectAccessible(page);

  await signInWithPassword(page, "axel", password);
  const secret = await page.getByRole("figure", { name: "Secret" }).locator("code").innerText();
  await expectAccessible(page);
  await field(page, "One-time code").fill(oneTimeCode(secret));
  await button(page, "Verify").click();
  await expect(dialog).toContainText("Save your recovery codes");
  await expectAccessible(page);
  await submit(page, "Close");
  await expectAccessible(page);
  await openDialog(page, "Account", "Change password");
  await expectAccessible(page);
  await cluster.ctl("user", "remove", "axel", "--yes");
});

test("every page", async ({ admin: page, cluster }) => {
  test.slow();
  await cluster.runVm("web", "n1", "--tag", "prod");
  await cluster.ctl("vm", "create", "pc", "--firmware", "bios", "--memory", "64", "--disk", "vol-a:1MiB");
  await cluster.ctl("vm", "snapshot", "create", "web", "before");
  await cluster.ctl("migrate", "web");
  await cluster.ctl("vm", "backup", "web", "--to-volume", "vol-a");
  await cluster.ctl("backup", "schedule", "set", "yearly", "--tag", "none", "--to-volume", "vol-a", "--keep-last", "1");
  await cluster.ctl("quota", "set", "prod", "--max-vcpus", "8");
  const [migration] = await cluster.json<{ id: string }[]>("migration", "list", "--all", "--vm", "web");
  const operations = await cluster.json<{ id: string; kind: string }[]>("operation", "list", "--all");

  const sections = await page
    .locator(".sidebar-group a")
    .evaluateAll((links: HTMLAnchorElement[]) => links.map(({ hash }) => hash));
  expect(sections.length).toBeGreaterThan(10);
  const objects = [
    "#/vms/web",
    "#/nodes/n1",
    "#/storage/volumes/vol-a",
    `#/migrations/${migration?.id ?? ""}`,
    `#/operations/${operations.find(({ kind }) => kind === "backup")?.id ?? ""}`,
    "#/vms/missing",
  ];
  for (const address of [...sections, ...objects]) await expectAccessibleWithTabs(page, address);

  // By now, the VM has run long enough to have graphs.
  await page.goto("/#/vms/web/load");
  await expect(page.getByRole("img", { name: "Resident memory" })).toContainText(/\d MiB/);
  await expectAccessible(page);

  await page.goto("/#/vms/pc/screen");
  await expect(button(page, "Ctrl+Alt+Del")).toBeEnabled();
  await expectAccessible(page);

  const dialogs = {
    "vms/web/snapshots": ["Edit", "Migrate"],
    vms: ["Create VM"],
    "nodes/n2": ["Drain"],
    quotas: ["Add quota"],
    replicas: ["Replicate VMs"],
    teams: ["Add team"],
    "settings/mail": ["Set up mail"],
    "users/directory": ["Connect a directory"],
    "users/oidc": ["Connect a provider"],
  };
  for (const [path, buttons] of Object.entries(dialogs)) {
    await page.goto(`/#/${path}`);
    for (const name of buttons) {
      await openDialog(page, name);
      await expectAccessible(page);
      await page.keyboard.press("Escape");
      await expect(button(page, name)).toBeFocused();
    }
  }
  await cluster.ctl("quota", "remove", "prod", "--yes");
});
