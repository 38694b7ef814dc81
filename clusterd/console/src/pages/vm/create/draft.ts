// What the user has entered for a new VM, and its two translations: the API's definition and the clusterctl command.
import type { Schema } from "../../../api/types";
import { clusterctl } from "../../../lib/command";
import { MIB } from "../../../lib/format";
import { parseList, sizeText } from "../../../lib/parse";
import { type CloudInitDraft, cloudInitFlags, cloudInitOf } from "../cloud-init-fields";
import { type ComputeDraft, computeFlags, computeOf } from "../compute-fields";
import { parseDiskBytes, parseMebibytes } from "../model";

export type Source = "image" | "iso" | "kept" | "network" | "test";

export interface DiskDraft {
  volume: string;
  /** A kept file, or empty for a new disk. */
  path: string;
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
  linked: boolean;
  iso: string;
  driverIso: string;
  os: Schema<"Os">;
  firmware: Schema<"Firmware"> | "";
  cpu: string;
  memory: string;
  compute: ComputeDraft;
  disks: DiskDraft[];
  nics: NicDraft[];
  cloudInit: CloudInitDraft;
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

const cloudInit = (draft: Draft) =>
  draft.source === "image" ? cloudInitOf(draft.cloudInit, draft.nics.length > 0) : undefined;

/** Whether a disk can be a kept file. The test guest would overwrite it, and an image or installer the first one. */
export const canBeKept = (source: Source, index: number) => source === "kept" || (source !== "test" && index > 0);

/** Without a size, the first disk is as large as its image. */
function disksOf(draft: Draft, imageBytes: number): Schema<"DiskSpecInput">[] {
  return draft.disks.map(({ volume, path, size, bus }, index) => {
    if (path && canBeKept(draft.source, index)) return { volume, path, existing: true, bus: bus || undefined };
    const fromImage = draft.source === "image" && index === 0;
    return {
      volume,
      size_bytes: fromImage && size === "" ? imageBytes : parseDiskBytes(size),
      image: fromImage ? draft.image : "",
      linked: (fromImage && draft.linked) || undefined,
      bus: bus && bus !== "nvram" && draft.source !== "test" ? bus : undefined,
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
  // BIOS and VirtIO are zero values, which the server would replace with the operating system's defaults.
  const except = [
    ...(draft.firmware ? ["firmware"] : []),
    ...disks.flatMap(({ bus }, index) => (bus ? [`disks[${index}].bus`] : [])),
  ];
  const disk = {
    os: draft.os,
    firmware: draft.firmware || undefined,
    cdroms: cdroms(draft),
    // A blank disk is skipped, and the installed system boots afterwards.
    network_boot: draft.source === "network" ? "last" : undefined,
    cloud_init: cloudInit(draft),
    compute: Object.keys(computeFlags(draft.compute)).length > 0 ? computeOf(draft.compute) : undefined,
  };
  return { ...common, os_defaults: { except }, boot: { disk } };
}

/** A missing or invalid value appears as a placeholder, never as a default. */
export function commandOf(draft: Draft, imageBytes: number): string {
  const { source, start, node } = draft;
  const name = draft.name || "NAME";
  const memory = parseMebibytes(draft.memory);
  const guest =
    source === "test"
      ? { "self-check": true, "dirty-rate": TEST_DIRTY_RATE }
      : {
          image: source === "image" && (draft.image || "IMAGE"),
          linked: source === "image" && draft.linked,
          cdrom: source === "iso" && (draft.iso ? cdroms(draft) : "IMAGE"),
          os: draft.os !== "linux" && draft.os,
          "network-boot": source === "network" && "last",
          firmware: draft.firmware,
          ...computeFlags(draft.compute),
        };
  const create = clusterctl("vm create", [name], {
    ...guest,
    cpu: draft.cpu || "COUNT",
    memory: memory > 0 ? sizeText(memory * MIB) : "SIZE",
    disk: disksOf(draft, imageBytes).map(({ volume, path, size_bytes, bus }) => {
      const contents = path ? `existing:${path}` : size_bytes ? sizeText(size_bytes) : "SIZE";
      return `${volume || "VOLUME"}:${contents}${bus ? `,bus=${bus}` : ""}`;
    }),
    nic: draft.nics.map(({ network, vlan }) => (network || "NETWORK") + (vlan ? `,vlan=${vlan}` : "")),
    ...cloudInitFlags(cloudInit(draft)),
    tag: parseList(draft.tags),
    failover: !draft.failover && "false",
    "no-start": !start || node !== "",
  });
  return start && node ? `${create}\n${clusterctl("vm start", [name], { on: node })}` : create;
}
