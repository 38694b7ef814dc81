// The actions on a VM, for its row in the list and for its page.
import {
  Archive,
  ArrowLeftRight,
  Camera,
  Copy,
  Disc3,
  Eraser,
  FileCheck,
  Globe,
  HardDrive,
  type LucideIcon,
  Pause,
  Pencil,
  Play,
  Power,
  PowerOff,
  RotateCw,
  Server,
  SquareTerminal,
  TextCursorInput,
  Trash2,
  Wrench,
  Zap,
} from "lucide-preact";
import { call } from "../../api/client";
import type { Operation } from "../../api/types";
import { href, navigate } from "../../lib/router";
import { Button } from "../../ui/button";
import { openDialog } from "../../ui/dialog";
import { Menu, MenuItem } from "../../ui/menu";
import type * as Dialogs from "./dialogs";
import { canStart, isRunning, pcOf, type Vm } from "./model";

type Named = Pick<Vm, "name" | "state">;

/** A dialog starts from the VM as it is now, which a row does not have and a page may not show yet. */
async function open(name: string, dialog: keyof typeof Dialogs) {
  const [dialogs, vm] = await Promise.all([import("./dialogs"), call("VmGet", { path: { vm: name } })]);
  const Dialog = dialogs[dialog];
  openDialog(<Dialog vm={vm} />);
}

/** The props of a button for each action. */
export function actionsOf(vm: Named) {
  const path = { vm: vm.name };
  const action = (
    children: string,
    icon: LucideIcon,
    operation: Operation,
    onClick: () => unknown,
    disabled?: string | false,
  ) => ({
    children,
    icon,
    operation,
    onClick,
    disabled,
  });
  const dialog = (name: keyof typeof Dialogs) => () => open(vm.name, name);
  const unlessRunning = !isRunning(vm) && "The VM must be running";
  const unlessStopped = !canStart(vm) && "Stop the VM first";
  return {
    start: action("Start", Play, "VmStart", () => call("VmStart", { path })),
    startOn: action("Start on a node", Server, "VmStart", dialog("StartDialog"), unlessStopped),
    stop: action("Stop", Power, "VmStop", dialog("StopDialog"), vm.state === "stopped" && "The VM is stopped"),
    pause: action("Pause", Pause, "VmPause", () => call("VmPause", { path }), unlessRunning),
    resume: action("Resume", Play, "VmResume", () => call("VmResume", { path })),
    shutDown: action("Shut down", PowerOff, "VmShutdown", dialog("ShutdownDialog"), unlessRunning),
    reboot: action("Reboot", RotateCw, "VmReboot", dialog("RebootDialog"), unlessRunning),
    reset: action("Reset", Zap, "VmReset", dialog("ResetDialog"), unlessRunning),
    migrate: action("Migrate", ArrowLeftRight, "VmMigrate", dialog("MigrateDialog"), unlessRunning),
    moveDisks: action("Move disks", HardDrive, "VmMoveDisks", dialog("MoveDisksDialog")),
    moveAway: action("Move to a remote", Globe, "VmMigrateRemote", dialog("MoveRemoteDialog")),
    edit: action("Edit", Pencil, "VmSet", dialog("EditDialog")),
    rename: action("Rename", TextCursorInput, "VmSet", dialog("RenameDialog")),
    clone: action("Clone", Copy, "VmClone", dialog("CloneDialog")),
    makeImage: action("Make image", Disc3, "ImageCreate", dialog("MakeImageDialog")),
    snapshot: action("Take snapshot", Camera, "SnapshotCreate", dialog("SnapshotDialog")),
    backup: action("Back up", Archive, "VmBackupCreate", dialog("BackupDialog")),
    prepare: action("Prepare disks", Wrench, "VmPrepare", dialog("PrepareDialog")),
    acceptDisks: action("Accept disks", FileCheck, "VmSet", dialog("AcceptDisksDialog")),
    forget: action("Forget", Eraser, "VmForget", dialog("ForgetDialog")),
    remove: action("Delete", Trash2, "VmDelete", dialog("DeleteDialog"), unlessStopped),
  };
}

export function RowActions({ vm }: { vm: Named }) {
  const actions = actionsOf(vm);
  const openConsole = () => navigate(href("vms", vm.name, "console"));
  return (
    <>
      {canStart(vm) ? (
        <Button
          small
          variant="ghost"
          icon={Play}
          operation="VmStart"
          label={`Start ${vm.name}`}
          onClick={actions.start.onClick}
        />
      ) : (
        <Button
          small
          variant="ghost"
          icon={SquareTerminal}
          operation="VmConsole"
          label={`Console of ${vm.name}`}
          onClick={openConsole}
        />
      )}
      <Menu small label={`Actions for ${vm.name}`}>
        {vm.state === "paused" && <MenuItem {...actions.resume} />}
        <MenuItem {...(vm.state === "stopped" ? actions.startOn : actions.stop)} />
        <MenuItem {...actions.migrate} />
        <hr />
        <MenuItem {...actions.edit} />
        <MenuItem {...actions.snapshot} />
        <MenuItem {...actions.backup} />
        <MenuItem {...actions.clone} />
        <MenuItem {...actions.makeImage} />
        <hr />
        <MenuItem danger {...actions.remove} />
      </Menu>
    </>
  );
}

export function PageActions({ vm }: { vm: Vm }) {
  const actions = actionsOf(vm);
  return (
    <>
      {canStart(vm) && <Button variant="primary" {...actions.start} />}
      {vm.state === "paused" && <Button variant="primary" {...actions.resume} />}
      {vm.state !== "stopped" && <Button {...actions.stop} />}
      <Button {...actions.migrate} />
      <Button {...actions.edit} />
      <Menu label={`More actions for ${vm.name}`} text="More">
        {canStart(vm) && <MenuItem {...actions.startOn} />}
        {pcOf(vm.spec) && isRunning(vm) && <MenuItem {...actions.shutDown} />}
        {pcOf(vm.spec) && <MenuItem {...actions.reboot} />}
        {vm.state !== "paused" && <MenuItem {...actions.pause} />}
        <MenuItem {...actions.reset} />
        <hr />
        <MenuItem {...actions.snapshot} />
        <MenuItem {...actions.backup} />
        <MenuItem {...actions.clone} />
        <MenuItem {...actions.makeImage} />
        <hr />
        <MenuItem {...actions.moveDisks} />
        <MenuItem {...actions.moveAway} />
        <MenuItem {...actions.rename} />
        <hr />
        {canStart(vm) && (
          <>
            <MenuItem {...actions.prepare} />
            <MenuItem {...actions.acceptDisks} />
            <MenuItem danger {...actions.forget} />
          </>
        )}
        <MenuItem danger {...actions.remove} />
      </Menu>
    </>
  );
}
