// Collects backups from all volumes. The cluster keeps no index: each volume lists its own.
import { allPages, ApiError, call } from "../../api/client";
import { useLoad } from "../../api/query";
import type { Schema } from "../../api/types";

export type Backup = Schema<"VmBackupView"> & { volume: string };

/** Listing reads a manifest for each backup, and every change is an operation, which has events. */
const REFRESH = { on: ["operation.", "volume."], everyMs: 60_000 };

/** A token that is limited to tags cannot list the volumes, and looks where its schedules and its VM have files. */
async function volumesToSearch(vm: Schema<"VmView"> | undefined, signal: AbortSignal): Promise<string[]> {
  try {
    const { volumes } = await call("VolumeList", { signal });
    return volumes.filter(({ url }) => !url.startsWith("dev:")).map(({ name }) => name);
  } catch (error) {
    if (!(error instanceof ApiError) || error.status !== 403 || !vm) throw error;
    const { schedules } = await call("ScheduleList", { signal }).catch(() => ({ schedules: [] }));
    return [
      ...new Set([...schedules.flatMap(({ spec }) => spec?.volume ?? []), ...vm.disks.map(({ volume }) => volume)]),
    ];
  }
}

/** One unreachable volume does not hide the backups on the others. */
export function useBackups(vm?: Schema<"VmView">) {
  const load = async (signal: AbortSignal) => {
    const backups: Backup[][] = [];
    const failures: { volume: string; error: Error }[] = [];
    const search = async (volume: string) => {
      try {
        const found = await allPages(async (page) => {
          const reply = await call("VmBackupList", { query: { from: volume, vm: vm?.name, page }, signal });
          return [reply.backups, reply.next_page];
        });
        backups.push(found.map((backup) => ({ ...backup, volume })));
      } catch (error) {
        failures.push({ volume, error: error as Error });
      }
    };
    await Promise.all((await volumesToSearch(vm, signal)).map(search));
    return { backups: backups.flat(), failures };
  };
  return useLoad(`backups ${vm?.name ?? ""}`, load, REFRESH);
}
