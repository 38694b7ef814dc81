// Disk limits, editing a network interface, and network boot.

import { button, expect, field, fill, openDialog, submit, test } from "./support/test.ts";

test("a running VM's limits and interface change in place", async ({ admin: page, cluster }) => {
  for (const network of ["nat", "other"]) await cluster.ctl("network", "add", network, "--bridge", "baton-nat");
  const hardware = ["--firmware", "bios", "--memory", "128", "--disk", "vol-a:1MiB", "--nic", "nat"];
  await cluster.ctl("vm", "create", "router", ...hardware);
  await page.goto("/#/vms/router/hardware");

  const dialog = await openDialog(page, "Limits");
  await fill(dialog, { "Total IOPS": "500", "Read IOPS": "100", "Write (MB/s)": "2.5" });
  await button(dialog, "Save").click();
  await expect(dialog.getByRole("alert")).toContainText("either a total limit");
  await fill(dialog, { "Read IOPS": "" });
  await expect(dialog).toContainText("--disk-limit 0,iops=500,write-rate=2.5MB/s");
  await submit(page, "Save");
  await expect(page.getByRole("main")).toContainText("500 IOPS, 2.5 MB/s write");

  await fill(await openDialog(page, "Edit interface"), {
    "Network or bridge": "other",
    "Limit in each direction (Mbit/s)": "100",
  });
  await field(dialog, "Connected").uncheck();
  await expect(dialog).toContainText("network=other,rate=100Mbit/s,link=down");
  await submit(page, "Save");
  await expect(page.getByRole("main")).toContainText("Disconnected");
  expect(await cluster.vm("router")).toMatchObject({
    state: "running",
    next: null,
    spec: {
      disks: [{ limits: { iops: 500, write_bytes_s: 2_500_000 } }],
      nics: [{ bridge: "other", rate_bytes_s: 12_500_000, link_down: true }],
    },
  });

  await cluster.ctl("vm", "stop", "router", "--force");
  // The NAT network has no VLANs.
  await cluster.ctl("network", "add", "other", "--bridge", "br-lab");
  await page.reload();
  await fill(await openDialog(page, "Edit interface"), { "Trunk VLANs": "20-29, 10", MTU: "1400" });
  await submit(page, "Save");
  await expect(page.getByRole("main")).toContainText("tagged 10,20-29");
  await (await openDialog(page, "Edit")).getByText("Firmware and boot").click();
  await field(dialog, "Network boot (PXE)").selectOption("first");
  await submit(page, "Save");
  await expect(page.getByRole("main")).toContainText("Network, Disk, CD");

  // Later tests share the cluster, and Create VM would suggest these networks.
  await cluster.ctl("vm", "delete", "router", "--yes");
  for (const network of ["nat", "other"]) await cluster.ctl("network", "remove", network);
});
