// The fixtures of all tests: a cluster, a browser that trusts it, and a check of everything that the pages do.
//
// The tests share the cluster, so each restores what it breaks. After a failure, Playwright starts a new one.

import { join } from "node:path";

import { test as base, expect, type Locator, type Page } from "@playwright/test";

import { launchTrusting } from "./browser.ts";
import { Cluster } from "./cluster.ts";
import { IdentityProvider } from "./provider.ts";

export { expect };

const SETUP = { scope: "worker", timeout: 180_000 } as const;

export const test = base.extend<
  { admin: Page; allowedHosts: string[] },
  { provider: IdentityProvider; cluster: Cluster }
>({
  provider: [
    // eslint-disable-next-line no-empty-pattern -- Playwright reads a fixture's dependencies from this pattern
    async ({}, use) => {
      const provider = await IdentityProvider.listen();
      await use(provider);
      provider.close();
    },
    SETUP,
  ],
  cluster: [
    async ({ provider }, use) => {
      const cluster = await Cluster.start((directory) => provider.config(directory));
      provider.serve(cluster.origin());
      await use(cluster);
      await cluster.stop();
    },
    SETUP,
  ],
  browser: [
    async ({ cluster }, use) => {
      const browser = await launchTrusting(await cluster.rootCertificate(), join(cluster.directory, "home"));
      await use(browser);
      await browser.close();
    },
    SETUP,
  ],
  baseURL: async ({ cluster }, use) => {
    await use(cluster.origin());
  },

  allowedHosts: async ({ cluster, provider }, use) => {
    await use([cluster.address("n1"), cluster.address("n2"), new URL(provider.issuer).host]);
  },

  // Fails a test whose pages throw, violate the content security policy or contact anything else.
  context: async ({ context, cluster, allowedHosts }, use) => {
    const problems: string[] = [];
    const check = (address: string) => {
      const { protocol, host } = new URL(address);
      if (!["data:", "blob:"].includes(protocol) && !allowedHosts.includes(host))
        problems.push(`request to ${address}`);
    };
    context.on("request", (request) => check(request.url()));
    context.on("page", (page) => page.on("websocket", (socket) => check(socket.url())));
    context.on("weberror", (error) => problems.push(error.error().stack ?? error.error().message));
    await context.exposeFunction("reportViolation", (text: string) => problems.push(text));
    await context.addInitScript(() => {
      const { reportViolation } = window as unknown as { reportViolation: (text: string) => void };
      addEventListener("securitypolicyviolation", (event) => {
        reportViolation(`${event.violatedDirective} blocked ${event.blockedURI} in ${event.sourceFile}`);
      });
    });
    await use(context);
    expect(problems).toEqual([]);
    await cluster.deleteVms();
  },

  /** A page on n1 that is signed in as an administrator. */
  admin: async ({ page, cluster }, use) => {
    await page.goto(await cluster.signInLink());
    await expect(button(page, "Sign out")).toBeVisible();
    await use(page);
  },
});

export const button = (within: Page | Locator, name: string) => within.getByRole("button", { name, exact: true });
export const field = (within: Page | Locator, label: string) => within.getByLabel(label, { exact: true });

export async function fill(within: Page | Locator, values: Record<string, string>): Promise<void> {
  for (const [label, value] of Object.entries(values)) await field(within, label).fill(value);
}

/** The state beside a page's title. */
export const stateOf = (page: Page) => page.locator(".page-title .badge").first();

/** The row that has a cell with exactly that text. */
export const rowOf = (page: Page, table: string, text: string) =>
  page
    .getByRole("table", { name: table, exact: true })
    .getByRole("row")
    .filter({ has: page.getByText(text, { exact: true }) });

export async function signInWithToken(page: Page, token: string): Promise<void> {
  await field(page, "Access token").fill(token);
  await button(page, "Sign in").click();
}

export async function signInWithPassword(page: Page, user: string, password: string): Promise<void> {
  await fill(page, { User: user, Password: password });
  await button(page, "Sign in").click();
}

/** Clicks a button, which may be in the page's More menu, and returns the dialog that it opens. */
export async function openDialog(page: Page, ...buttons: string[]): Promise<Locator> {
  for (const name of buttons) await button(page, name).click();
  await expect(page.getByRole("dialog")).toBeVisible();
  return page.getByRole("dialog");
}

/** A form is invalid until its lists, such as the volumes, have loaded. */
async function press(page: Page, action: string): Promise<void> {
  await expect(page.locator("dialog form :invalid")).toHaveCount(0);
  await button(page.getByRole("dialog"), action).click();
}

/** Submits the open dialog, and waits until it has closed. */
export async function submit(page: Page, action: string): Promise<void> {
  await press(page, action);
  // Unlike `toBeHidden`, this reports the refusal that the dialog shows.
  await expect.poll(() => page.getByRole("dialog").allInnerTexts(), { intervals: [100] }).toEqual([]);
}

/** Submits the open dialog, and waits until the operation that it starts has succeeded. */
export async function submitOperation(page: Page, action: string): Promise<void> {
  await press(page, action);
  await expect(page.getByRole("dialog")).toContainText("Succeeded");
  await submit(page, "Close");
}

export const commandOf = (dialog: Locator) =>
  dialog.getByRole("figure", { name: "Equivalent command" }).locator("code").innerText();
