// Collects backups from all volumes. The cluster keeps no index: each volume lists its own.
import { allPages, call } from "../../api/client";
import { useLoad } from "../../api/query";
import type { Schema } from "../../api/types";
import { holdsFiles } from "../vm/fields";

export type Backup = Schema<"VmBackupView"> & { volume: string };

/** Listing reads a manifest for each backup, and every change is an operation, which has events. */
const REFRESH = { on: ["operation.", "volume."], everyMs: 60_000 };

/** One unreachable volume does not hide the backups on the others. */
export function useBackups(vm = "", trashed = false) {
  const load = async (signal: AbortSignal) => {
    const backups: Backup[][] = [];
    const failures: { volume: string; error: Error }[] = [];
    const search = async (volume: string) => {
      try {
        const found = await allPages(async (page_token) => {
          const reply = await call("VmBackupList", { query: { from: volume, vm, trashed, page_token }, signal });
          return [reply.backups, reply.next_page];
        });
        backups.push(found.map((backup) => ({ ...backup, volume })));
      } catch (error) {
        failures.push({ volume, error: error as Error });
      }
    };
    const { volumes } = await call("VolumeList", { signal });
    await Promise.all(volumes.filter(holdsFiles).map(({ name }) => search(name)));
    return { backups: backups.flat(), failures };
  };
  return useLoad(`${trashed ? "trashed " : ""}backups ${vm}`, load, REFRESH);
}
