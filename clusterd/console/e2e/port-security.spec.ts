// Keeping two teams apart, as the manual describes.

import { button, expect, field, fill, openDialog, rowOf, submit, test } from "./support/test.ts";

const TEAMS = [
  { tag: "red", own: 1, other: 2 },
  { tag: "blue", own: 2, other: 1 },
];

test("an admin gives two teams a secured network each", async ({ admin: page, cluster }) => {
  for (const { tag, own, other } of TEAMS) {
    const network = `${tag}-lan`;
    const addresses = `10.0.${own}.10-10.0.${own}.254`;
    await cluster.ctl("network", "add", network, "--bridge", "br-lab", "--vlan", `${own}0`);
    await page.goto("/#/networks");
    const row = rowOf(page, "Networks", network);
    await button(row, `Actions for ${network}`).click();
    await button(row, "Port security").click();
    const dialog = page.getByRole("dialog");
    for (const guard of ["forged MAC addresses", "DHCP servers", "router advertisements"])
      await field(dialog, `Block ${guard}`).check();
    await fill(dialog, { "Allowed source addresses": addresses, Rules: `deny 10.0.${other}.0/24` });
    await submit(page, "Save");
    await expect(row).toContainText(`mac, dhcp, router; ${addresses}; 1 rule`);
    await expect(row.getByText(`${own}0`, { exact: true })).toBeVisible();

    await page.goto("/#/teams");
    await fill(await openDialog(page, "Add team"), { Tag: tag });
    await dialog.getByRole("checkbox", { name: network, exact: true }).check();
    await submit(page, "Save");
    await expect(rowOf(page, "Teams", tag)).toContainText(network);
  }

  for (const { tag } of TEAMS) {
    await cluster.ctl("team", "remove", tag);
    await cluster.ctl("network", "remove", `${tag}-lan`);
  }
});
