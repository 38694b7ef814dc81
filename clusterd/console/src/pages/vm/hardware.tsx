// A VM's disks, network interfaces, CD drives and virtual hardware.
import { HardDrive, Network, Plus } from "lucide-preact";
import type { Schema } from "../../api/types";
import { bytes, count, mebibytes, NONE } from "../../lib/format";
import { Badge, ObjectLink } from "../../ui/badge";
import { Button } from "../../ui/button";
import { openDialog } from "../../ui/dialog";
import { Card, Properties } from "../../ui/layout";
import { Empty } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { securityText } from "../port-security";
import { ComputeCard } from "./compute";
import { CloudInitCard } from "./cloud-init";
import { Name, type Row, rowsOf } from "./device-rows";
import { AddDiskDialog, AddNicDialog, CdDialog, DetachDiskDialog, GrowDiskDialog, RemoveNicDialog } from "./devices";
import { EditDiskDialog } from "./edit-disk";
import { EditNicDialog, NicSecurityDialog } from "./edit-nic";
import { DiskLimitsDialog, limitsText, rateText } from "./limits";
import { BUS_NAMES, FIRMWARE_NAMES, NIC_NAMES, pcOf, type Vm, wantedSpec } from "./model";
import { SanCard } from "./san";
import { SystemDialog } from "./system";

export function Hardware({ vm }: { vm: Vm }) {
  const pc = pcOf(vm.spec);
  const kernel = vm.spec?.boot && "linux" in vm.spec.boot ? vm.spec.boot.linux : undefined;
  const changeSystem = (
    <Button small operation="VmSet" onClick={() => openDialog(<SystemDialog vm={vm} />)}>
      Change CPU and hardware
    </Button>
  );
  const changeCds = (
    <Button small operation="VmSet" onClick={() => openDialog(<CdDialog vm={vm} />)}>
      Change CDs
    </Button>
  );
  return (
    <>
      <Disks vm={vm} />
      <Nics vm={vm} />
      <div class="columns">
        <Card title="System" actions={changeSystem}>
          <Properties
            items={{
              Processors: count(vm.vcpus, "vCPU"),
              "CPU model":
                vm.qemu_cpu || pc?.cpu || (vm.spec?.cpu_model === "host" ? "That of the node" : "Common to all nodes"),
              "CPU features": pc?.cpu_flags || undefined,
              "Nested virtualization": pc && (pc.nested ? "On" : "Off"),
              Memory: mebibytes(vm.memory_mib),
              Firmware: pc && (pc.firmware_image ?? FIRMWARE_NAMES[pc.firmware]),
              TPM: pc && (pc.tpm ? "Version 2.0" : "None"),
              "Machine type": pc?.machine_type,
              "Hardware revision": pc?.hardware_revision,
              Clock: pc && (pc.local_time ? "Local time" : "UTC"),
              Kernel: kernel && <code>{kernel.kernel}</code>,
              "Command line": kernel && (kernel.cmdline === HIDDEN ? <Hidden /> : <code>{kernel.cmdline}</code>),
            }}
          />
        </Card>
        {pc && (
          <div class="stack">
            <ComputeCard vm={vm} />
            <Card title="CD drives" actions={changeCds}>
              <Properties
                items={{
                  "First drive": pc.cdroms[0] ?? "Empty",
                  "Second drive": pc.cdroms[1] ?? "Empty",
                  "Boot order": bootOrder(pc),
                }}
              />
            </Card>
            <CloudInitCard vm={vm} />
          </div>
        )}
      </div>
      {pc && <SanCard vm={vm} />}
    </>
  );
}

function bootOrder({ cdrom_first, network_boot }: Schema<"DiskBoot">): string {
  const drives = cdrom_first ? ["CD", "Disk"] : ["Disk", "CD"];
  return [network_boot === "first" && "Network", ...drives, network_boot === "last" && "Network"]
    .filter(Boolean)
    .join(", ");
}

/** Viewers get this text in place of values that can hold secrets. */
const HIDDEN = "(hidden from viewers)";

function Hidden() {
  return <span class="muted">Hidden from viewers by a cluster setting.</span>;
}

function Disks({ vm }: { vm: Vm }) {
  const isCopied = vm.snapshots.some(({ temporary }) => temporary);
  const key = ({ volume, path }: Schema<"DiskSpec">) => `${volume}:${path}`;
  const columns: Column<Row<Schema<"DiskSpec">>>[] = [
    {
      title: "Disk",
      cell: (row) => (row.device.bus === "nvram" ? "UEFI and TPM state" : <Name kind="Disk" row={row} />),
    },
    { title: "Volume", cell: ({ device }) => <ObjectLink kind="volume" name={device.volume} /> },
    { title: "File", cell: ({ device }) => <code>{device.path}</code> },
    {
      title: "Bus",
      cell: ({ device }) => {
        const next = wantedSpec(vm).disks.find((disk) => key(disk) === key(device))?.bus ?? device.bus;
        return BUS_NAMES[device.bus] + (next === device.bus ? "" : ` → ${BUS_NAMES[next]}`);
      },
    },
    {
      title: "Size",
      kind: "number",
      cell: ({ device, number }) => {
        const lease = number === undefined ? undefined : vm.disks[number];
        return lease?.grows_to ? `${bytes(lease.size_bytes)} → ${bytes(lease.grows_to)}` : bytes(device.size_bytes);
      },
    },
    { title: "Limits", cell: ({ device }) => limitsText(device) },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ device, number, removed }) =>
        device.bus !== "nvram" &&
        !removed && (
          <>
            {number !== undefined && (
              <Button
                small
                operation="VmResize"
                disabled={isCopied && "A backup, clone or new image is reading the disks"}
                onClick={() => openDialog(<GrowDiskDialog vm={vm} disk={device} number={number} />)}
              >
                Grow
              </Button>
            )}
            {pcOf(vm.spec) && (
              <Button
                small
                operation="VmSet"
                onClick={() => openDialog(<EditDiskDialog vm={vm} disk={device} number={number} />)}
              >
                Edit disk
              </Button>
            )}
            {pcOf(vm.spec) && (
              <Button
                small
                operation="VmSet"
                onClick={() => openDialog(<DiskLimitsDialog vm={vm} disk={device} number={number} />)}
              >
                Limits
              </Button>
            )}
            <Button small operation="VmSet" onClick={() => openDialog(<DetachDiskDialog vm={vm} disk={device} />)}>
              Detach
            </Button>
          </>
        ),
    },
  ];
  const add = (
    <Button small icon={Plus} operation="VmSet" onClick={() => openDialog(<AddDiskDialog vm={vm} />)}>
      Add disk
    </Button>
  );
  return (
    <Card flush title="Disks" actions={add}>
      <Table
        label="Disks"
        rows={rowsOf(vm.spec?.disks ?? [], wantedSpec(vm).disks, key)}
        columns={columns}
        rowKey={({ device }) => key(device)}
        empty={<Empty icon={HardDrive} title="No disks" />}
      />
    </Card>
  );
}

function Nics({ vm }: { vm: Vm }) {
  const columns: Column<Row<Schema<"NicSpec">>>[] = [
    { title: "Interface", cell: (row) => <Name kind="NIC" row={row} /> },
    {
      title: "Network",
      cell: ({ device }) => (
        <span class="row">
          {device.bridge}
          {device.link_down && <Badge tone="warn">Disconnected</Badge>}
        </span>
      ),
    },
    {
      title: "VLAN",
      cell: ({ device: { vlan, trunks } }) => [vlan, trunks && `tagged ${trunks}`].filter(Boolean).join("; ") || NONE,
    },
    { title: "MAC address", cell: ({ device }) => <code>{device.mac}</code> },
    { title: "Model", cell: ({ device }) => NIC_NAMES[device.model] },
    { title: "Security", cell: ({ device }) => securityText(device.security) },
    {
      title: "Limit",
      cell: ({ device }) => (device.rate_bytes_s ? `${rateText(device.rate_bytes_s, "Mbit/s")} Mbit/s` : NONE),
    },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ device, removed }) =>
        !removed && (
          <>
            <Button small operation="VmSet" onClick={() => openDialog(<EditNicDialog vm={vm} mac={device.mac} />)}>
              Edit interface
            </Button>
            <Button small operation="VmSet" onClick={() => openDialog(<NicSecurityDialog vm={vm} mac={device.mac} />)}>
              Port security
            </Button>
            <Button small operation="VmSet" onClick={() => openDialog(<RemoveNicDialog vm={vm} nic={device} />)}>
              Remove
            </Button>
          </>
        ),
    },
  ];
  const add = (
    <Button small icon={Plus} operation="VmSet" onClick={() => openDialog(<AddNicDialog vm={vm} />)}>
      Add interface
    </Button>
  );
  return (
    <Card flush title="Network interfaces" actions={add}>
      <Table
        label="Network interfaces"
        rows={rowsOf(vm.spec?.nics ?? [], wantedSpec(vm).nics, ({ mac }) => mac)}
        columns={columns}
        rowKey={({ device }) => device.mac}
        empty={<Empty icon={Network} title="No network interfaces" />}
      />
    </Card>
  );
}
