// Runs the browser tests one after the other, against one cluster.
import { defineConfig } from "@playwright/test";

export default defineConfig({
  testDir: "e2e",
  workers: 1,
  forbidOnly: Boolean(process.env.CI),
  reporter: "list",
  // These only bound a failure. A failover or an emulated guest takes long on a busy machine.
  timeout: 300_000,
  expect: { timeout: 60_000 },
  use: { actionTimeout: 60_000, screenshot: "only-on-failure", viewport: { width: 1440, height: 900 } },
});
