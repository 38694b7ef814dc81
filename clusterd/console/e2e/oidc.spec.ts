// Single sign-on against a real OpenID Connect provider.

import type { Page } from "@playwright/test";

import { PROVIDER_LABEL } from "./support/provider.ts";
import { button, expect, test } from "./support/test.ts";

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
