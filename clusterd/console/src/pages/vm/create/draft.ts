// What the user has entered for a new VM, and its two translations: the API's definition and the clusterctl command.
import type { Schema } from "../../../api/types";
import { clusterctl } from "../../../lib/command";
import { MIB } from "../../../lib/format";
import { parseList, sizeText } from "../../../lib/parse";
import { parseDiskBytes, parseMebibytes } from "../model";

export type Source = "image" | "iso" | "test";

export interface DiskDraft {
  volume: string;
  size: string;
  /** Empty: the operating system's default. */
  bus: Schema<"Bus"> | "";
}

export interface NicDraft {
  network: string;
  vlan: string;
}

export interface Draft {
  source: Source;
  name: string;
  image: string;
  iso: string;
  driverIso: string;
  os: Schema<"Os">;
  firmware: Schema<"Firmware"> | "";
  cpu: string;
  memory: string;
  disks: DiskDraft[];
  nics: NicDraft[];
  sshKeys: string;
  user: string;
  address: string;
  gateway: string;
  dns: string;
  tags: string;
  failover: boolean;
  start: boolean;
  node: string;
}

/** In MiB/s. Low enough that a few test guests leave a small host idle. */
const TEST_DIRTY_RATE = 2;
/** As in `clusterctl vm create`: half of the memory, up to this. */
const TEST_WORKING_SET_MIB_MAX = 64;

export const isWindows = (draft: Draft) => draft.source !== "test" && draft.os.startsWith("windows");

const cdroms = (draft: Draft) =>
  draft.source === "iso" ? [draft.iso, isWindows(draft) ? draft.driverIso : ""].filter(Boolean) : [];

export const imagesOf = (draft: Draft) => (draft.source === "image" ? [draft.image] : cdroms(draft));

/** Fields that depend on an empty one are dropped, as they are disabled in the form. */
function cloudInit(draft: Draft) {
  if (draft.source !== "image") return undefined;
  // A key as PuTTYgen saves it has several lines.
  const entries = draft.sshKeys.includes("---- BEGIN") ? [draft.sshKeys] : draft.sshKeys.split("\n");
  const ssh_keys = entries.map((entry) => entry.trim()).filter((entry) => entry && !/^#.*$/.test(entry));
  const addresses = draft.nics.length > 0 ? parseList(draft.address) : [];
  if (ssh_keys.length + addresses.length === 0) return undefined;
  return {
    ssh_keys,
    user: ssh_keys.length > 0 ? draft.user.trim() : "",
    addresses,
    gateways: addresses.length > 0 ? parseList(draft.gateway) : [],
    dns: addresses.length > 0 ? parseList(draft.dns) : [],
  };
}

/** Without a size, the first disk is as large as its image. */
function disksOf(draft: Draft, imageBytes: number) {
  return draft.disks.map(({ volume, size, bus }, index) => {
    const fromImage = draft.source === "image" && index === 0;
    return {
      volume,
      size_bytes: fromImage && size === "" ? imageBytes : parseDiskBytes(size),
      image: fromImage ? draft.image : "",
      bus: bus && draft.source !== "test" ? bus : undefined,
    };
  });
}

export function specOf(draft: Draft, imageBytes: number): Schema<"VmSpecInput"> {
  const disks = disksOf(draft, imageBytes);
  const memory_mib = parseMebibytes(draft.memory);
  const common = {
    vcpus: Number(draft.cpu),
    memory_mib,
    disks,
    nics: draft.nics.map(({ network, vlan }) => ({ bridge: network, vlan: Number(vlan) || null })),
    tags: parseList(draft.tags),
    failover: draft.failover,
  };
  if (draft.source === "test") {
    const working_set_mib = Math.min(Math.floor(memory_mib / 2), TEST_WORKING_SET_MIB_MAX);
    return { ...common, boot: { "self-check": { working_set_mib, dirty_mib_s: TEST_DIRTY_RATE } } };
  }
  const options = cloudInit(draft);
  // BIOS and VirtIO are zero values, which the server would replace with the operating system's defaults.
  const except = [
    ...(draft.firmware ? ["firmware"] : []),
    ...disks.flatMap(({ bus }, index) => (bus ? [`disks[${index}].bus`] : [])),
  ];
  const disk = {
    os: draft.os,
    firmware: draft.firmware || undefined,
    cdroms: cdroms(draft),
    cloud_init: options && { options },
  };
  return { ...common, os_defaults: { except }, boot: { disk } };
}

/** A missing or invalid value appears as a placeholder, never as a default. */
export function commandOf(draft: Draft, imageBytes: number): string {
  const { source, start, node } = draft;
  const name = draft.name || "NAME";
  const options = cloudInit(draft);
  const memory = parseMebibytes(draft.memory);
  const guest =
    source === "test"
      ? { "self-check": true, "dirty-rate": TEST_DIRTY_RATE }
      : {
          image: source === "image" && (draft.image || "IMAGE"),
          cdrom: source === "iso" && (draft.iso ? cdroms(draft) : "IMAGE"),
          os: draft.os !== "linux" && draft.os,
          firmware: draft.firmware,
        };
  const create = clusterctl("vm create", [name], {
    ...guest,
    cpu: draft.cpu || "COUNT",
    memory: memory > 0 ? sizeText(memory * MIB) : "SIZE",
    disk: disksOf(draft, imageBytes).map(
      ({ volume, size_bytes, bus }) =>
        `${volume || "VOLUME"}:${size_bytes ? sizeText(size_bytes) : "SIZE"}${bus ? `,bus=${bus}` : ""}`,
    ),
    nic: draft.nics.map(({ network, vlan }) => (network || "NETWORK") + (vlan ? `,vlan=${vlan}` : "")),
    "ssh-key": options?.ssh_keys,
    user: options?.user,
    address: options?.addresses,
    gateway: options?.gateways,
    dns: options?.dns,
    tag: parseList(draft.tags),
    "no-failover": !draft.failover,
    "no-start": !start || node !== "",
  });
  return start && node ? `${create}\n${clusterctl("vm start", [name], { on: node })}` : create;
}
