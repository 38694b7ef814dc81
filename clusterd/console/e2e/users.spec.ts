// Local users, their passwords and their second factors.

import type { Locator, Page } from "@playwright/test";

import { button, expect, field, fill, openDialog, rowOf, signInWithPassword, submit, test } from "./support/test.ts";
import { oneTimeCode } from "./support/totp.ts";

const PASSWORD = "correct horse battery";
const NEW_PASSWORD = "another horse ☃ battery";

async function secretOf(page: Page): Promise<string> {
  await expect(page.getByRole("img", { name: "QR code of the secret" })).toBeVisible();
  return page.getByRole("figure", { name: "Secret" }).locator("code").innerText();
}

async function saveRecoveryCodes(page: Page): Promise<string[]> {
  const codes = page.getByRole("list", { name: "Recovery codes" }).getByRole("listitem");
  await expect(codes).toHaveCount(10);
  const saved = await codes.allInnerTexts();
  await submit(page, "Close");
  return saved;
}

async function verify(within: Page | Locator, code: string): Promise<void> {
  await field(within, "One-time code").fill(code);
  await button(within, "Verify").click();
}

test("a user who was added in the console sets up a second factor, and changes both credentials", async ({
  admin: page,
  cluster,
}) => {
  await page.goto("/#/users");
  const dialog = await openDialog(page, "Add user");
  await fill(dialog, { Name: "Lea.Wu", Password: PASSWORD, "Repeat the password": PASSWORD });
  await field(dialog, "Role").selectOption("admin");
  await field(dialog, "Require a second factor").check();
  await submit(page, "Add user");
  const row = rowOf(page, "Local users", "lea.wu");
  await expect(row).toContainText("Required at the next sign-in");
  await button(page, "Sign out").click();

  await expect(field(page, "User")).toHaveAttribute("autocomplete", "username");
  await expect(field(page, "Password")).toHaveAttribute("autocomplete", "current-password");
  await signInWithPassword(page, "lea.wu", NEW_PASSWORD);
  await expect(page.getByRole("alert")).toContainText("The user name or password is wrong");
  await signInWithPassword(page, "lea.wu", PASSWORD);
  const secret = await secretOf(page);
  await verify(page, "12345");
  await expect(page.getByRole("alert")).toContainText("The code does not match");
  await verify(page, oneTimeCode(secret));
  const [first = "", second = ""] = await saveRecoveryCodes(page);
  await expect(row).toContainText("10 recovery codes");

  // A wrong password in a dialog is refused, but the session continues.
  await openDialog(page, "Account", "Change password");
  await fill(dialog, {
    "Current password": "wrong",
    "New password": NEW_PASSWORD,
    "Repeat the password": NEW_PASSWORD,
  });
  await button(dialog, "Change password").click();
  await expect(dialog.getByRole("alert")).toContainText("password is wrong");
  await field(dialog, "Current password").fill(PASSWORD);
  await button(dialog, "Change password").click();
  await verify(dialog, first);
  await expect(page.getByText("Changed your password")).toBeVisible();
  await expect(row).toContainText("9 recovery codes");

  await openDialog(page, "Account", "Set up or replace second factor");
  await field(dialog, "Current password").fill(NEW_PASSWORD);
  await button(dialog, "Continue").click();
  const newSecret = await secretOf(page);
  await verify(dialog, oneTimeCode(newSecret));
  await field(dialog, "Code of the old second factor").fill(oneTimeCode(secret, 1));
  await field(dialog, "Code of the new second factor").fill(oneTimeCode(newSecret));
  await button(dialog, "Verify").click();
  await saveRecoveryCodes(page);
  await button(page, "Sign out").click();

  await signInWithPassword(page, "lea.wu", NEW_PASSWORD);
  await verify(page, second);
  await expect(page.getByRole("alert")).toContainText("The code is wrong or was already used");
  await verify(page, oneTimeCode(newSecret, 1));

  await openDialog(page, "Actions for lea.wu", "Disable");
  await expect(dialog).toContainText("you will be signed out");
  await button(dialog, "Disable").click();
  await expect(page.getByText("Your session has expired or was revoked")).toBeVisible();
  await cluster.ctl("user", "remove", "lea.wu", "--yes");
});
