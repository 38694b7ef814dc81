// A sentence that says how long deleted disks or images can be restored.
import { ONCE, useQuery } from "../../api/query";
import { duration } from "../../lib/format";
import { CheckField } from "../../ui/form";

export function TrashRetention({ files = "disks" }: { files?: string }) {
  const settings = useQuery("SettingsGet", {}, ONCE).data;
  if (!settings) return null;
  const seconds = settings.trash_retention_s;
  if (!seconds) return <strong>The cluster has no trash until its upgrade is finalized.</strong>;
  return (
    <>
      Deleted {files} stay in the trash for {duration(seconds * 1000)}, unless running VMs need the space.
    </>
  );
}

/** Without this choice, the server refuses a deletion that the trash cannot keep. */
export function PurgeField(props: { value: boolean; onChange: (value: boolean) => void }) {
  return <CheckField label="Delete permanently" hint="Bypasses the trash, and cannot be undone." {...props} />;
}
