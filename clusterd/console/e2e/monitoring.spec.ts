// The graphs of hosts and volumes, and alerts by mail.

import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { createInterface } from "node:readline";

import { expect, field, fill, openDialog, submit, test } from "./support/test.ts";

/** Starts an SMTP server that accepts every mail, and collects the lines that it receives. */
async function smtpServer() {
  const lines: string[] = [];
  const server = createServer((socket) => {
    let inData = false;
    socket.write("220 ready\r\n");
    createInterface(socket)
      .on("error", () => socket.destroy())
      .on("line", (line) => {
        lines.push(line);
        if (inData && line !== ".") return;
        inData = line === "DATA";
        socket.write(inData ? "354 go on\r\n" : "250 ok\r\n");
      });
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return { lines, port: (server.address() as AddressInfo).port };
}

test("an administrator sets up mail and sends a test", async ({ admin: page }) => {
  const { lines, port } = await smtpServer();
  await page.goto("/#/settings/mail");
  const dialog = await openDialog(page, "Set up mail");
  await field(dialog, "Encryption").selectOption("None");
  await fill(dialog, {
    Recipients: "ops@example.com ann@example.com",
    Sender: "baton@example.com",
    "SMTP server": "127.0.0.1",
    Port: String(port),
  });
  await submit(page, "Save");
  await expect(page.getByRole("region", { name: "Alerts by mail" })).toContainText(`127.0.0.1, port ${port}`);
  await openDialog(page, "Send test mail");
  await submit(page, "Send");
  expect(lines).toContain("RCPT TO:<ann@example.com>");
  expect(lines.join("\n")).toMatch(/^Subject: .*Test mail$/m);
  await openDialog(page, "Remove");
  await submit(page, "Remove");
  await expect(page.getByText("No alerts by mail")).toBeVisible();
});

test("hosts and volumes have graphs", async ({ admin: page }) => {
  test.slow();
  await page.goto("/#/nodes/n1/load");
  const cpu = page.getByRole("img", { name: "CPU use and CPU wait" });
  await expect(cpu).toContainText(/CPU use.*\d%.*CPU wait.*\d%/, { timeout: 60_000 });
  await expect(page.getByRole("img", { name: "Host memory" })).toContainText(/Used.*\d [MG]iB/);
  await page.goto("/#/storage/volumes/vol-a/load");
  await expect(page.getByRole("img", { name: "Space" })).toContainText(/Size.*\d [MGT]iB/, { timeout: 60_000 });
  await field(page, "Period").selectOption("Last 31 days");
  await expect(page.getByText(/Averages over 1 ?h/)).toBeVisible();
});
