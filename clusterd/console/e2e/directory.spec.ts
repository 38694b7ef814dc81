// A domain account signs in through HAProxy, and keeps working when the node behind the proxy is lost.

import type { Page } from "@playwright/test";

import { Domain } from "./support/domain.ts";
import { Proxy, PROXY_ADDRESS } from "./support/proxy.ts";
import {
  button,
  expect,
  field,
  fill,
  openDialog,
  rowOf,
  signInWithPassword,
  submit,
  test as base,
} from "./support/test.ts";

const test = base.extend<{ domain: Domain; haproxy: Proxy }>({
  domain: async ({ cluster }, use) => {
    const domain = await Domain.start();
    await use(domain);
    await domain.stop();
    await cluster.ctl("auth", "directory", "remove", "--yes");
  },
  haproxy: async ({ cluster, allowedHosts }, use) => {
    await cluster.ctl("cluster", "set", `trusted_proxies=${PROXY_ADDRESS}`);
    const proxy = await Proxy.start(cluster);
    allowedHosts.push(proxy.host);
    await use(proxy);
    await proxy.stop();
    await cluster.ctl("cluster", "set", "trusted_proxies=");
  },
});

// The proxy's certificate is self-signed.
test.use({ ignoreHTTPSErrors: true });

async function connectDirectory(page: Page, { description }: Domain): Promise<void> {
  await page.goto("/#/users/directory");
  const dialog = await openDialog(page, "Connect a directory");
  await fill(dialog, {
    Servers: description.url,
    "Certificate authorities": description.ca_pem,
    "Search account": description.bind_user,
    "Password of the search account": description.bind_password,
    Group: description.group,
  });
  await field(dialog, "Role").selectOption("admin");
  await submit(page, "Save");

  await openDialog(page, "Test");
  await field(dialog, "User").fill(description.user);
  await button(dialog, "Test").click();
  await expect(dialog.getByRole("status").filter({ hasText: description.url })).toContainText("The server works");
  await expect(dialog).toContainText("Admin of the whole cluster");
  await page.keyboard.press("Escape");
}

test("a domain account signs in through HAProxy, and survives the loss of its node", async ({
  admin: page,
  cluster,
  domain,
  haproxy,
}) => {
  await connectDirectory(page, domain);
  await button(page, "Sign out").click();

  const { domain: name, user, password } = domain.description;
  const origin = `https://${haproxy.host}`;
  await expect(() => page.goto(`${origin}/#/events?q=live-`)).toPass();
  await signInWithPassword(page, `${name}\\${user}`, "not the password");
  await expect(page.getByRole("alert")).toContainText("The user name or password is wrong");
  await signInWithPassword(page, `${name}\\${user}`, password);
  await expect(page.getByRole("banner")).toContainText(user);
  // The directory manages the password.
  await expect(button(page, "Account")).toBeHidden();

  // This page does not poll, so its rows can come only from the event stream.
  await expect(page.getByText("No events match")).toBeVisible();
  const rows = page.getByRole("table", { name: "Events" }).getByRole("row").filter({ hasText: "vm.created" });
  await cluster.createVm("live-before");
  await expect(rows).toHaveCount(1);

  const footer = page.locator(".sidebar-footer");
  const serving = / on (n\d)/.exec(await footer.innerText())?.[1] ?? "";
  await cluster.kill(serving);
  // The other two may have to elect a leader first.
  await expect(() => cluster.createVm("live-after", "--request-id", "live-after")).toPass();
  await expect(rows).toHaveText([/live-after/, /live-before/]);
  await expect(footer).not.toContainText(` on ${serving}`);
  await expect(page.getByRole("main")).not.toHaveClass("stale");

  // The session can still make changes, and the audit log names the person and the browser's address.
  await page.goto(`${origin}/#/vms/live-after`);
  await fill(await openDialog(page, "Edit"), { Memory: "64M" });
  await submit(page, "Save");
  await page.goto(`${origin}/#/audit?q=live-after`);
  const entry = rowOf(page, "Audit log", "VmSet");
  await expect(entry).toContainText(user);
  await expect(entry).toContainText("memory_mib: 32 → 64");
  await expect(entry).toContainText("127.0.0.1");

  await cluster.restart(serving);
  await cluster.untilUp(serving);
});
