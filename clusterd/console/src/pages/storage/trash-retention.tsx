// A sentence that says how long deleted disks or images can be restored.
import { ONCE, useQuery } from "../../api/query";
import { duration } from "../../lib/format";

export function TrashRetention({ files = "disks" }: { files?: string }) {
  const settings = useQuery("SettingsGet", {}, ONCE).data;
  if (!settings) return null;
  const seconds = settings.trash_retention_s;
  if (!seconds) return <strong>The trash is off, so {files} are deleted permanently.</strong>;
  return (
    <>
      Deleted {files} stay in the trash for {duration(seconds * 1000)}, unless their volume is almost full.
    </>
  );
}

/** Warns if one of these disks is on a volume with less than `reserve_bytes` of cluster-model/src/storage/trash.rs. */
export function useTrashWarning(disks: readonly { volume: string }[]): string | false {
  const volumes = useQuery("VolumeList", {}, ONCE).data?.volumes ?? [];
  const used = volumes.filter(({ name, state }) => state === "healthy" && disks.some(({ volume }) => volume === name));
  const full = used.find(({ size_bytes, free_bytes }) => free_bytes < Math.min(size_bytes / 20, 100 * 2 ** 30));
  return full !== undefined && `${full.name} is almost full, so the deletion cannot be undone.`;
}
