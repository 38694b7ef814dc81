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
import { AddDiskDialog, AddNicDialog, CdDialog, DetachDiskDialog, GrowDiskDialog, RemoveNicDialog } from "./devices";
import { BUS_NAMES, FIRMWARE_NAMES, NIC_NAMES, pcOf, type Vm, wantedSpec } from "./model";

interface Row<Device> {
  device: Device;
  /** Its number for `clusterctl`. A pending addition has none. */
  number?: number;
  removed?: boolean;
}

/** The current devices, then those that are still to be added. */
function rowsOf<Device>(now: Device[], wanted: Device[], key: (device: Device) => string): Row<Device>[] {
  const isIn = (devices: Device[], device: Device) => devices.some((other) => key(other) === key(device));
  return [
    ...now.map((device, number) => ({ device, number, removed: !isIn(wanted, device) })),
    ...wanted.filter((device) => !isIn(now, device)).map((device) => ({ device })),
  ];
}

function Name({ kind, row: { number, removed } }: { kind: string; row: Row<unknown> }) {
  return (
    <span class="row">
      {number === undefined ? <Badge tone="info">Addition pending</Badge> : `${kind} ${number}`}
      {removed && <Badge tone="warn">Removal pending</Badge>}
    </span>
  );
}

export function Hardware({ vm }: { vm: Vm }) {
  const pc = pcOf(vm.spec);
  const kernel = vm.spec?.boot && "linux" in vm.spec.boot ? vm.spec.boot.linux : undefined;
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
        <Card title="System">
          <Properties
            items={{
              Processors: count(vm.vcpus, "vCPU"),
              "CPU model": vm.qemu_cpu || (vm.spec?.cpu_model === "host" ? "That of the node" : "Common to all nodes"),
              Memory: mebibytes(vm.memory_mib),
              Firmware: pc && (pc.firmware_image ?? FIRMWARE_NAMES[pc.firmware]),
              TPM: pc && (pc.tpm ? "Version 2.0" : "None"),
              "Machine type": pc?.machine_type,
              "Pass-through LUNs": vm.spec?.san?.luns.map((lun) => lun.wwid).join(", ") || undefined,
              "Fibre Channel":
                vm.spec?.san?.adapters
                  .map((it) => `${it.fabric}: ${vm.wwpn_set === "b" ? it.wwpn_b : it.wwpn_a}`)
                  .join(", ") || undefined,
              "Hardware revision": pc?.hardware_revision,
              Clock: pc && (pc.local_time ? "Local time" : "UTC"),
              Kernel: kernel && <code>{kernel.kernel}</code>,
              "Command line": kernel && (kernel.cmdline === HIDDEN ? <Hidden /> : <code>{kernel.cmdline}</code>),
            }}
          />
        </Card>
        {pc && (
          <div class="stack">
            <Card title="CD drives" actions={changeCds}>
              <Properties
                items={{
                  "First drive": pc.cdroms[0] ?? "Empty",
                  "Second drive": pc.cdroms[1] ?? "Empty",
                  "First boot device": pc.cdrom_first ? "CD" : "Disk",
                }}
              />
            </Card>
            {pc.cloud_init && <CloudInit parts={[pc.cloud_init.user_data, pc.cloud_init.network_config]} />}
          </div>
        )}
      </div>
    </>
  );
}

/** With the setting `hide_user_data`, viewers get this text in place of values that can hold secrets. */
const HIDDEN = "(hidden from viewers)";

function Hidden() {
  return <span class="muted">Hidden from viewers by a cluster setting.</span>;
}

function CloudInit({ parts }: { parts: string[] }) {
  return (
    <Card title="Cloud-init">
      {parts.includes(HIDDEN) ? <Hidden /> : <pre>{parts.filter(Boolean).join("\n")}</pre>}
    </Card>
  );
}

function Disks({ vm }: { vm: Vm }) {
  const hasSnapshots = vm.snapshots.some(({ changes_only }) => !changes_only);
  const key = ({ volume, path }: Schema<"DiskSpec">) => `${volume}:${path}`;
  const columns: Column<Row<Schema<"DiskSpec">>>[] = [
    {
      title: "Disk",
      cell: (row) => (row.device.bus === "nvram" ? "UEFI and TPM state" : <Name kind="Disk" row={row} />),
    },
    { title: "Volume", cell: ({ device }) => <ObjectLink kind="volume" name={device.volume} /> },
    { title: "File", cell: ({ device }) => <code>{device.path}</code> },
    { title: "Bus", cell: ({ device }) => BUS_NAMES[device.bus] },
    {
      title: "Size",
      kind: "number",
      cell: ({ device, number }) => {
        const lease = number === undefined ? undefined : vm.disks[number];
        return lease?.grows_to ? `${bytes(lease.size_bytes)} → ${bytes(lease.grows_to)}` : bytes(device.size_bytes);
      },
    },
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
                disabled={hasSnapshots && "A disk cannot grow while the VM has snapshots. Delete them first"}
                onClick={() => openDialog(<GrowDiskDialog vm={vm} disk={device} number={number} />)}
              >
                Grow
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
    { title: "Network", cell: ({ device }) => device.bridge },
    { title: "VLAN", cell: ({ device }) => device.vlan ?? NONE },
    { title: "MAC address", cell: ({ device }) => <code>{device.mac}</code> },
    { title: "Model", cell: ({ device }) => NIC_NAMES[device.model] },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ device, removed }) =>
        !removed && (
          <Button small operation="VmSet" onClick={() => openDialog(<RemoveNicDialog vm={vm} nic={device} />)}>
            Remove
          </Button>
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
