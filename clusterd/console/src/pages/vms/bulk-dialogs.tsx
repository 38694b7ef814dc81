// The dialogs that act on the selected VMs.
import type { ComponentProps } from "preact";
import { useState } from "preact/hooks";
import type { VmSummary } from "../../api/vms";
import { clusterctl } from "../../lib/command";
import { count, list, number } from "../../lib/format";
import { parseList } from "../../lib/parse";
import { FormDialog } from "../../ui/dialog";
import { CheckField, ChoicesField, TextField, useForm } from "../../ui/form";
import { PurgeField, TrashRetention } from "../storage/trash-retention";
import { NameField, NodeField, useVolumes, VolumeField } from "../vm/fields";
import * as actions from "./bulk-actions";
import { type Action, runForAll } from "./bulk-run";

const NAMES_SHOWN = 30;

interface Props {
  vms: readonly VmSummary[];
}

type Shared = Pick<ComponentProps<typeof FormDialog>, "operation" | "danger" | "disabled" | "children">;

/** `line` holds the arguments of `clusterctl()` for one VM, without its name. */
function BulkDialog(props: Props & Shared & { verb: string; line: Parameters<typeof clusterctl>; run: Action }) {
  const { vms, verb, line, run, children, ...dialog } = props;
  const title = `${verb} ${count(vms.length, "VM")}`;
  const names = vms.map(({ name }) => name);
  const each = clusterctl("vm each", [], { vm: names.join() });
  const start = () => {
    runForAll(title, vms, run);
    return Promise.resolve();
  };
  return (
    <FormDialog
      {...dialog}
      title={title}
      action={verb}
      command={clusterctl(...line).replace("clusterctl", `${each} --`)}
      onSubmit={start}
    >
      <p class="muted">
        {list(names.slice(0, NAMES_SHOWN))}
        {names.length > NAMES_SHOWN && ` and ${number(names.length - NAMES_SHOWN)} more`}
      </p>
      {children}
    </FormDialog>
  );
}

export const Start = ({ vms }: Props) => (
  <BulkDialog vms={vms} verb="Start" operation="VmStart" line={["start"]} run={actions.start} />
);

export const Pause = ({ vms }: Props) => (
  <BulkDialog vms={vms} verb="Pause" operation="VmPause" line={["pause"]} run={actions.pauseOrResume("VmPause")} />
);

export const Resume = ({ vms }: Props) => (
  <BulkDialog vms={vms} verb="Resume" operation="VmResume" line={["resume"]} run={actions.pauseOrResume("VmResume")} />
);

export const Reboot = ({ vms }: Props) => (
  <BulkDialog vms={vms} verb="Reboot" operation="VmReboot" line={["reboot"]} run={actions.reboot}>
    <p>Each guest is asked to shut down. Its VM then starts again, with any pending changes.</p>
  </BulkDialog>
);

export function Stop({ vms }: Props) {
  const [force, setForce] = useState(false);
  return (
    <BulkDialog
      vms={vms}
      verb={force ? "Power off" : "Stop"}
      danger={force}
      operation="VmStop"
      line={["stop", [], { force }]}
      run={actions.stop(force)}
    >
      <p>Each guest is asked to shut down, and is powered off after its shutdown timeout.</p>
      <CheckField
        label="Power off immediately"
        hint="Data that the guests have not written to their disks is lost."
        value={force}
        onChange={setForce}
      />
    </BulkDialog>
  );
}

export function Migrate({ vms }: Props) {
  const { values, field } = useForm({ to: "", withStorage: false });
  const { to, withStorage } = values;
  return (
    <BulkDialog
      vms={vms}
      verb="Migrate"
      operation="VmMigrate"
      line={["migrate", [], { to, "with-storage": withStorage }]}
      run={actions.migrate(to, withStorage)}
    >
      <NodeField label="Destination" {...field("to")} />
      <CheckField label="Also move disks that the destination cannot access" {...field("withStorage")} />
    </BulkDialog>
  );
}

export function Snapshot({ vms }: Props) {
  const [name, setName] = useState("");
  return (
    <BulkDialog
      vms={vms}
      verb="Snapshot"
      operation="SnapshotCreate"
      line={["snapshot create", [name || "NAME"]]}
      run={actions.snapshot(name)}
    >
      <NameField
        label="Name"
        placeholder="before-upgrade"
        hint="Each VM gets its own snapshot. They are not taken at the same instant."
        value={name}
        onChange={setName}
      />
    </BulkDialog>
  );
}

export function BackUp({ vms }: Props) {
  const volumes = useVolumes();
  const { values, field } = useForm({ volume: "", full: false });
  const { volume } = values;
  return (
    <BulkDialog
      vms={vms}
      verb="Back up"
      operation="VmBackupCreate"
      line={["backup", [], { "to-volume": volume || "VOLUME", full: values.full }]}
      run={actions.backUp(volume, values.full)}
    >
      <VolumeField
        label="Destination volume"
        hint="Choose one that does not hold the VMs' disks."
        volumes={volumes}
        {...field("volume")}
      />
      <CheckField label="Full backups" {...field("full")} />
    </BulkDialog>
  );
}

export function Tag({ vms }: Props) {
  const { values, field } = useForm({ added: "", removed: [] as string[] });
  const [added, removed] = [parseList(values.added), values.removed];
  const present = [...new Set(vms.flatMap((vm) => vm.spec?.tags ?? []))].sort();
  return (
    <BulkDialog
      vms={vms}
      verb="Tag"
      operation="VmSet"
      disabled={added.length + removed.length === 0 && "Add or remove a tag"}
      line={["set", [], { "add-tag": added, "remove-tag": removed }]}
      run={actions.changeTags(added, removed)}
    >
      <TextField label="Add tags" placeholder="prod, web" {...field("added")} />
      {present.length > 0 && <ChoicesField label="Remove tags" options={present} {...field("removed")} />}
    </BulkDialog>
  );
}

export function Delete({ vms }: Props) {
  const { values, field } = useForm({ keep: false, permanent: false, typed: "" });
  const purge = values.permanent && !values.keep;
  const expected = String(vms.length);
  return (
    <BulkDialog
      danger
      vms={vms}
      verb="Delete"
      operation="VmDelete"
      line={["delete", [], { "keep-disks": values.keep, purge }]}
      run={actions.remove(values.keep, purge)}
    >
      <p>
        This deletes the VMs{!values.keep && ", their disks"} and their snapshots, but no VM that is running or
        protected. {!values.keep && !purge && <TrashRetention />}
      </p>
      <CheckField label="Keep the disk files" {...field("keep")} />
      {!values.keep && <PurgeField {...field("permanent")} />}
      <TextField
        required
        label="Number of VMs to delete"
        problem={values.typed.trim() !== expected && `Enter ${expected} to confirm.`}
        {...field("typed")}
      />
    </BulkDialog>
  );
}
