// The bar with the actions on the selected VMs.
import { Archive, ArrowLeftRight, Camera, Pause, Play, Power, RotateCw, Tag, Trash2, X } from "lucide-preact";
import type { Operation } from "../../api/types";
import type { VmSummary } from "../../api/vms";
import { number } from "../../lib/format";
import { Button } from "../../ui/button";
import { openDialog } from "../../ui/dialog";
import { Menu, MenuItem } from "../../ui/menu";
import type * as Dialogs from "./bulk-dialogs";

export function SelectionBar({ vms, onClear }: { vms: readonly VmSummary[]; onClear: () => void }) {
  const action = (children: string, operation: Operation, name: keyof typeof Dialogs) => ({
    children,
    operation,
    onClick: async () => {
      const Dialog = (await import("./bulk-dialogs"))[name];
      openDialog(<Dialog vms={vms.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }))} />);
    },
  });
  return (
    <div class="selection-bar" role="group" aria-label="Selected VMs">
      <strong>{number(vms.length)} selected</strong>
      <Button small icon={Play} {...action("Start", "VmStart", "Start")} />
      <Button small icon={Power} {...action("Stop", "VmStop", "Stop")} />
      <Button small icon={ArrowLeftRight} {...action("Migrate", "VmMigrate", "Migrate")} />
      <Menu small ghost={false} label="More actions for the selected VMs" text="More">
        <MenuItem icon={RotateCw} {...action("Reboot", "VmReboot", "Reboot")} />
        <MenuItem icon={Pause} {...action("Pause", "VmPause", "Pause")} />
        <MenuItem icon={Play} {...action("Resume", "VmResume", "Resume")} />
        <hr />
        <MenuItem icon={Camera} {...action("Take snapshots", "SnapshotCreate", "Snapshot")} />
        <MenuItem icon={Archive} {...action("Back up", "VmBackupCreate", "BackUp")} />
        <MenuItem icon={Tag} {...action("Change tags", "VmSet", "Tag")} />
        <hr />
        <MenuItem danger icon={Trash2} {...action("Delete", "VmDelete", "Delete")} />
      </Menu>
      <Button small variant="ghost" icon={X} label="Clear the selection" onClick={onClear} />
    </div>
  );
}
