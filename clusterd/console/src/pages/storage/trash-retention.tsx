// A sentence that says how long deleted disks can be restored.
import { ONCE, useQuery } from "../../api/query";
import { duration } from "../../lib/format";

export function TrashRetention() {
  const settings = useQuery("SettingsGet", {}, ONCE).data;
  if (!settings) return null;
  const seconds = settings.trash_retention_s;
  if (!seconds) return <strong>The trash is off, so disks are deleted permanently.</strong>;
  return <>Deleted disks stay in the trash for {duration(seconds * 1000)}, unless their volume is almost full.</>;
}
