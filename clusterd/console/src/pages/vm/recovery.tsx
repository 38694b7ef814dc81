// Dialogs that repair a VM after a failure, a cluster recovery or an interrupted move between clusters.
import { call } from "../../api/client";
import { clusterctl } from "../../lib/command";
import { href, navigate } from "../../lib/router";
import { FormDialog } from "../../ui/dialog";
import { CheckField, useForm } from "../../ui/form";
import { toast } from "../../ui/toast";
import type { Vm } from "./model";

export function PrepareDialog({ vm: { name } }: { vm: Vm }) {
  return (
    <FormDialog
      title={`Prepare the disks of ${name}`}
      operation="VmPrepare"
      action="Prepare disks"
      command={clusterctl("vm prepare", [name])}
      onSubmit={() => call("VmPrepare", { path: { vm: name } })}
    >
      <p>This creates or grows the disk files that a failure, an upgrade or a recovery left unfinished.</p>
    </FormDialog>
  );
}

export function AcceptDisksDialog({ vm: { name, spec } }: { vm: Vm }) {
  const { field } = useForm({ checked: false });
  const accept = async () => {
    await call("VmSet", { path: { vm: name }, body: { vm: { accept_disks: true } } });
    toast(`Accepted the disks of ${name}.`);
  };
  return (
    <FormDialog
      danger
      title={`Accept the disks of ${name}`}
      operation="VmSet"
      action="Accept disks"
      warning="If another VM or cluster uses these files, its data can be corrupted. A VM that is taken from another cluster loses its snapshots."
      command={clusterctl("vm set", [name], { "accept-disks": true })}
      onSubmit={accept}
    >
      <p>After a recovery or an interrupted move, the cluster may be unable to tell who owns these files:</p>
      <pre>{spec?.disks.map(({ volume, path }) => `${volume}:${path}`).join("\n")}</pre>
      <CheckField required label={`I have checked that they belong only to ${name}`} {...field("checked")} />
    </FormDialog>
  );
}

export function ForgetDialog({ vm: { name } }: { vm: Vm }) {
  const { field } = useForm({ checked: false });
  const forget = async () => {
    await call("VmForget", { path: { vm: name } });
    toast(`Removed ${name} from this cluster.`);
    navigate(href("vms"), { replace: true });
  };
  return (
    <FormDialog
      danger
      title={`Forget ${name}`}
      operation="VmForget"
      action="Forget"
      command={clusterctl("vm forget", [name])}
      onSubmit={forget}
    >
      <p>This removes the VM from this cluster, and deletes no file. The trash cannot restore it.</p>
      <CheckField required label={`Another cluster has ${name} too`} {...field("checked")} />
    </FormDialog>
  );
}
