// Single sign-on against a real OpenID Connect provider.

import type { Page } from "@playwright/test";

import { PROVIDER_LABEL } from "./support/provider.ts";
import { button, expect, field, fill, openDialog, rowOf, submit, test } from "./support/test.ts";

async function signInAs(page: Page, user: string): Promise<void> {
  await page.context().clearCookies();
  await page.goto("/");
  await page.getByRole("link", { name: `Sign in with ${PROVIDER_LABEL}` }).click();
  await page.getByRole("link", { name: user }).click();
}

const sessionOf = (page: Page) => page.evaluate(async () => (await fetch("/v1/session")).json() as unknown);

test("a user gets the highest role of their groups", async ({ page }) => {
  for (const [user, role] of Object.entries({ ada: "admin", otto: "operator", vera: "viewer" })) {
    await signInAs(page, user);
    await expect(button(page, "Sign out")).toBeVisible();
    expect(await sessionOf(page)).toMatchObject({ user: `sso-${user}`, role });
  }
});

test("a user without a mapped group, or who declines, is not signed in", async ({ page }) => {
  const refusals = { guest: "None of your groups has a role", decline: "The identity provider denied the sign-in" };
  for (const [user, message] of Object.entries(refusals)) {
    await signInAs(page, user);
    await expect(page.getByRole("alert")).toContainText(message);
    expect(await sessionOf(page)).toHaveProperty("error");
  }
});

test("a provider that is connected in the console replaces that of the configuration file", async ({
  admin: page,
  cluster,
  provider,
}) => {
  await page.goto("/#/users/oidc");
  await expect(page.getByText(`This node offers ${PROVIDER_LABEL}`)).toBeVisible();
  const dialog = await openDialog(page, "Connect a provider");
  await expect(dialog).toContainText(`${cluster.origin()}/v1/session/oidc/callback`);
  await dialog.getByText("Advanced").click();
  await fill(dialog, {
    Issuer: provider.issuer,
    "Name on the sign-in page": PROVIDER_LABEL,
    "Client ID": "baton",
    "Client secret": provider.secret,
    Scopes: "profile groups",
    Group: "visitors",
    "Limit to tags": "shop",
  });
  await field(dialog, "Role").selectOption("operator");
  await submit(page, "Save");
  await expect(rowOf(page, "Groups", "visitors")).toContainText(/Operator\s*shop/);

  await signInAs(page, "guest");
  await expect(button(page, "Sign out")).toBeVisible();
  expect(await sessionOf(page)).toMatchObject({ role: "operator", tags: ["shop"] });
  await cluster.ctl("auth", "oidc", "remove", "--yes");
});
