// Measures the console against an existing cluster, and prints the figures as one JSON object.
//
//     npm run --silent bench -- https://HOST:PORT TOKEN_FILE
//
// The token needs the operator role: one VM's memory size is changed a few times, and then restored.
// Every page load starts with an empty cache. Times are taken inside the page, so they exclude Playwright's delays.

import { readFileSync } from "node:fs";

import { type Browser, type BrowserContextOptions, chromium, type Page, type Response } from "@playwright/test";

import { chromiumPath } from "./support/browser.ts";

declare global {
  interface Window {
    until: (holds: () => unknown) => Promise<number>;
    usable: Promise<number>;
    complete: Promise<number>;
  }
}

type Session = BrowserContextOptions["storageState"];

const LOADS = 5;
const CHANGES = 15;
/** Longer than the console's pause between reloads, so that each change is measured by itself. */
const BETWEEN_CHANGES_MS = 400;
const TIMEOUT_MS = 120_000;
/** Text that only noVNC and xterm.js contain. */
const CONSOLE_CODE = /RFB failure|xterm-helper-textarea/;

const [address, tokenFile] = process.argv.slice(2);
if (!address || !tokenFile) {
  process.stderr.write("usage: npm run bench -- URL TOKEN_FILE\n");
  process.exit(2);
}
const { origin } = new URL(address);
const token = readFileSync(tokenFile, "utf8").trim();

const median = (values: number[]) => Math.round(values.toSorted((a, b) => a - b)[values.length >> 1] ?? NaN);

/** Runs in the page: `window.until` resolves with the time of the first frame in which a condition holds. */
function instrument() {
  window.until = (holds) =>
    new Promise((resolve) => {
      const check = () => {
        if (!holds()) return;
        observer.disconnect();
        requestAnimationFrame(() => resolve(performance.now()));
      };
      const observer = new MutationObserver(check);
      observer.observe(document, { subtree: true, childList: true, characterData: true });
      check();
    });
  window.usable = window.until(
    () => document.querySelector("tbody td a") && document.querySelector('input[aria-label="Search VMs"]:enabled'),
  );
  window.complete = window.until(() =>
    /VM/.test(document.querySelector('[aria-label="Number of VMs"]')?.textContent ?? ""),
  );
}

async function withPage<T>(browser: Browser, storageState: Session, use: (page: Page) => Promise<T>) {
  const context = await browser.newContext({
    storageState,
    ignoreHTTPSErrors: true,
    viewport: { width: 1440, height: 900 },
  });
  context.setDefaultTimeout(TIMEOUT_MS);
  await context.addInitScript(instrument);
  try {
    return await use(await context.newPage());
  } finally {
    await context.close();
  }
}

async function signIn(page: Page) {
  await page.goto(`${origin}/#/images`);
  await page.getByLabel("Access token").fill(token);
  await page.getByRole("button", { name: "Sign in", exact: true }).click();
  await page.getByRole("button", { name: "Sign out" }).waitFor();
  return page.context().storageState();
}

async function measureFirstPage(page: Page) {
  const responses: Response[] = [];
  page.on("response", (response) => {
    if (["document", "script", "stylesheet"].includes(response.request().resourceType())) responses.push(response);
  });
  await page.goto(origin);
  await page
    .getByRole("group", { name: /^Node / })
    .first()
    .waitFor();
  const figures = { first_page_bytes: 0, console_bytes_on_first_page: 0 };
  for (const response of responses) {
    const { responseBodySize } = await response.request().sizes();
    figures.first_page_bytes += responseBodySize;
    if (CONSOLE_CODE.test(await response.text())) figures.console_bytes_on_first_page += responseBodySize;
  }
  return figures;
}

async function measureList(page: Page) {
  await page.goto(`${origin}/#/vms`);
  await page.getByLabel("Number of VMs").filter({ hasText: "VM" }).waitFor();
  const [usable, complete] = await page.evaluate(() => Promise.all([window.usable, window.complete]));
  const vms = Number((await page.getByLabel("Number of VMs").innerText()).replace(/\D/g, ""));
  // The search must really work.
  await page.getByLabel("Search VMs").fill("no such name");
  await page.getByText("No VM matches").waitFor();
  return { usable, complete, vms };
}

/** Runs in the page. Its own `fetch` tells the console nothing, so the row changes only through the event stream. */
async function timeChanges({ changes, pauseMs }: { changes: number; pauseMs: number }) {
  const row = () => document.querySelector("tbody tr");
  const path = `/v1/vms/${row()?.querySelector("a")?.textContent ?? ""}`;
  const setMemory = async (memory_mib: number) => {
    const body = JSON.stringify({ vm: { memory_mib } });
    const reply = await fetch(path, { method: "PATCH", headers: { "Content-Type": "application/json" }, body });
    if (!reply.ok) throw new Error(await reply.text());
  };
  const original = ((await (await fetch(path)).json()) as { memory_mib: number }).memory_mib;
  const times = [];
  for (let change = 0; change < changes; change++) {
    const mebibytes = 700 + change;
    const shown = window.until(() => row()?.textContent.includes(`${mebibytes} MiB`));
    await setMemory(mebibytes);
    const repliedAt = performance.now();
    times.push(Math.max(0, (await shown) - repliedAt));
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
  await setMemory(original);
  return times;
}

async function measureChanges(page: Page) {
  await page.goto(`${origin}/#/vms`);
  await page.evaluate(() => window.complete);
  return page.evaluate(timeChanges, { changes: CHANGES, pauseMs: BETWEEN_CHANGES_MS });
}

const browser = await chromium.launch({ executablePath: chromiumPath(), args: ["--no-proxy-server"] });
// Closing the browser fails whatever still waits.
const watchdog = setTimeout(() => void browser.close(), 5 * TIMEOUT_MS).unref();
try {
  const session = await withPage(browser, undefined, signIn);
  const firstPage = await withPage(browser, session, measureFirstPage);
  const loads = [];
  for (let load = 0; load < LOADS; load++) loads.push(await withPage(browser, session, measureList));
  const changes = await withPage(browser, session, measureChanges);
  const figures = {
    ...firstPage,
    vms: loads[0]?.vms,
    vm_list_usable_ms: median(loads.map(({ usable }) => usable)),
    vm_list_complete_ms: median(loads.map(({ complete }) => complete)),
    change_visible_ms: median(changes),
  };
  process.stdout.write(`${JSON.stringify(figures)}\n`);
} finally {
  watchdog.close();
  await browser.close();
}
