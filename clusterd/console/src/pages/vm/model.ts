// Facts about a VM that several of its pages need, and the one way in which they change its definition.
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { parseDiskSize, parseMemory } from "../../lib/parse";
import { toast } from "../../ui/toast";

export type Vm = Schema<"VmView">;
export type Spec = Schema<"VmSpec">;

export const OS_NAMES: Record<Schema<"Os">, string> = {
  linux: "Linux",
  "windows-11": "Windows 11",
  "windows-2025": "Windows Server 2025",
  other: "Other",
};

export const FIRMWARE_NAMES: Record<Schema<"Firmware">, string> = {
  bios: "BIOS",
  uefi: "UEFI",
  "uefi-secure": "UEFI with Secure Boot",
};

export const BUS_NAMES: Record<Schema<"Bus">, string> = {
  virtio: "VirtIO",
  scsi: "SCSI",
  sata: "SATA",
  nvram: "NVRAM",
};
export const NIC_NAMES: Record<Schema<"NicModel">, string> = { virtio: "VirtIO", e1000e: "Intel e1000e" };
export const DISK_BUSES = (["virtio", "scsi", "sata"] as const).map((bus) => [bus, BUS_NAMES[bus]] as const);

/** The options of a `SelectField`, from a table of names. */
export const optionsOf = <Key extends string>(names: Record<Key, string>) => Object.entries(names) as [Key, string][];

/** The hardware of a QEMU guest. Guests of the built-in VMM have none. */
export const pcOf = (spec: Spec | null) => (spec?.boot && "disk" in spec.boot ? spec.boot.disk : undefined);

/** The definition that further changes build on: the one for the next start. */
export function wantedSpec(vm: Vm): Spec {
  const spec = vm.next ?? vm.spec;
  if (!spec) throw new Error(`The server sent no definition for ${vm.name}.`);
  return spec;
}

export function guestName(spec: Spec | null): string {
  const pc = pcOf(spec);
  if (pc) return pc.os === "other" ? "Other system" : OS_NAMES[pc.os];
  return spec?.boot && "linux" in spec.boot ? "Linux kernel" : "Test guest";
}

type HasState = Pick<Vm, "state">;

export const isRunning = ({ state }: HasState) => state === "running" || state === "paused";
export const canStart = ({ state }: HasState) => state === "stopped" || state === "held";

/** CPU demand, which is CPU use plus CPU wait, where 1 is all of the VM's vCPUs. */
export const cpuShare = (vm: Pick<Vm, "cpu_load" | "vcpus">) => vm.cpu_load / Math.max(vm.vcpus, 1);

/** These return 0 for an empty or invalid field. */
export const parseMebibytes = (text: string) => parseMemory(text) ?? 0;
export const parseDiskBytes = (text: string) => parseDiskSize(text) ?? 0;

/** Replaces parts of the definition, unless someone else has changed the VM since `vm` was loaded. */
export async function changeSpec(vm: Vm, changed: Schema<"VmSpecInput">, { detach_disks = false } = {}) {
  const spec = { ...wantedSpec(vm), ...changed };
  const after = await call("VmSet", {
    path: { vm: vm.name },
    query: { clear: "*" },
    body: { spec, detach_disks },
    ifMatch: vm.defined,
  });
  const waits = after.next !== null && after.hotplugging.length === 0;
  toast(waits ? `Changed ${vm.name}. Some changes apply at its next start.` : `Changed ${vm.name}.`);
}
