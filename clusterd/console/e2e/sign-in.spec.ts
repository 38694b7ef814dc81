// Signing in by link and by token, roles, and the end of a session.

import { button, expect, field, rowOf, signInWithToken, test } from "./support/test.ts";

test("a sign-in link works once, and leaves no secret in the address", async ({ page, cluster }) => {
  const link = await cluster.signInLink();
  await page.goto(link);
  await expect(page.getByRole("group", { name: "Node n1" })).toBeVisible();
  expect(page.url()).not.toContain("code");
  expect(await page.evaluate(() => document.cookie)).toBe("");

  await button(page, "Sign out").click();
  await expect(field(page, "Access token")).toBeVisible();
  await page.goto(link);
  await expect(page.getByRole("alert")).toBeVisible();
  await expect(button(page, "Sign out")).toBeHidden();
});

test("a token signs in to the page that was asked for, on any node", async ({ page, cluster }) => {
  const { token } = await cluster.createToken("olga", "operator");
  await page.goto(`${cluster.origin("n2")}/#/images`);
  await signInWithToken(page, "BT1.wrong");
  await expect(page.getByRole("alert")).toContainText("Paste the whole token");

  await signInWithToken(page, token);
  await expect(page.getByRole("heading", { name: "Images" })).toBeVisible();
  await page.reload();
  await expect(page.getByRole("banner")).toContainText("olga");
});

test("a viewer sees a VM, but cannot change it or open its console", async ({ page, cluster }) => {
  await cluster.runVm("seen", "n2");
  await page.goto("/#/vms");
  await signInWithToken(page, (await cluster.createToken("vic", "viewer")).token);
  await expect(rowOf(page, "Virtual machines", "seen")).toContainText("Running");
  await expect(button(page, "Create VM")).toBeDisabled();

  await page.goto("/#/audit");
  await expect(page.getByText("Requires the admin role")).toBeVisible();

  await page.goto("/#/vms/seen/serial");
  await expect(page.getByText("Access denied")).toBeVisible();
  await expect(button(page, "Stop")).toBeDisabled();
  await expect(button(page, "Stop")).toHaveAttribute("title", "Requires the operator role");

  // The server must refuse what the disabled buttons would have sent.
  const refusals = await page.evaluate(async () => {
    const init = { method: "POST", headers: { "Content-Type": "application/json" }, body: "{}" };
    const socket = new WebSocket(`wss://${location.host}/v1/vms/seen/console`);
    const outcome = new Promise((resolve) => (socket.onopen = socket.onerror = (event) => resolve(event.type)));
    return [(await fetch("/v1/vms/seen/stop", init)).status, await outcome];
  });
  expect(refusals).toEqual([403, "error"]);
  expect((await cluster.vm("seen")).state).toBe("running");
});

test("revoking a token ends the open page and its console", async ({ page, cluster }) => {
  await cluster.runVm("open", "n2");
  const { id, token } = await cluster.createToken("rita", "operator");
  await page.goto("/#/vms/open");
  await signInWithToken(page, token);
  await expect(button(page, "Sign out")).toBeVisible();
  // The page closes its own connections at the first 401, so only this one shows that the server ends them.
  const connection = await page.evaluateHandle(async () => {
    const socket = new WebSocket(`wss://${location.host}/v1/vms/open/console`);
    await new Promise((resolve) => (socket.onopen = resolve));
    return socket;
  });

  await cluster.ctl("token", "revoke", id, "--yes");
  await expect(page.getByText("Your session has expired or was revoked")).toBeVisible();
  await expect(page.getByText("Why is it here?")).toBeHidden();
  await expect.poll(() => connection.evaluate((socket) => socket.readyState === WebSocket.CLOSED)).toBe(true);
});
