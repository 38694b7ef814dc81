// Dialogs that start, stop, reboot and reset a VM.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { clusterctl } from "../../lib/command";
import { duration } from "../../lib/format";
import { FormDialog } from "../../ui/dialog";
import { CheckField } from "../../ui/form";
import { NodeField } from "./fields";
import type { Vm } from "./model";

export function StartDialog({ vm: { name } }: { vm: Vm }) {
  const [node, setNode] = useState("");
  return (
    <FormDialog
      title={`Start ${name}`}
      operation="VmStart"
      action="Start"
      command={clusterctl("vm start", [name], { on: node })}
      onSubmit={() => call("VmStart", { path: { vm: name }, body: { node } })}
    >
      <NodeField label="Node" value={node} onChange={setNode} />
    </FormDialog>
  );
}

export function StopDialog({ vm: { name, state, shutdown_timeout_s } }: { vm: Vm }) {
  const [force, setForce] = useState(state === "stopping");
  return (
    <FormDialog
      title={`Stop ${name}`}
      operation="VmStop"
      action={force ? "Power off" : "Stop"}
      danger={force}
      command={clusterctl("vm stop", [name], { force })}
      onSubmit={() => call("VmStop", { path: { vm: name }, body: { force } })}
    >
      <p>
        {shutdown_timeout_s > 0
          ? `The guest is asked to shut down, and is powered off if that takes more than ${duration(shutdown_timeout_s * 1000)}.`
          : "The VM stops when its pending disk writes are complete."}
      </p>
      <CheckField
        label="Power off immediately"
        hint="Data that the guest has not written to its disks is lost."
        value={force}
        onChange={setForce}
      />
    </FormDialog>
  );
}

export function RebootDialog({ vm: { name } }: { vm: Vm }) {
  return (
    <FormDialog
      title={`Reboot ${name}`}
      operation="VmReboot"
      action="Reboot"
      command={clusterctl("vm reboot", [name])}
      onSubmit={() => call("VmReboot", { path: { vm: name } })}
    >
      <p>The guest is asked to shut down. The VM then starts again, with any pending changes.</p>
    </FormDialog>
  );
}

export function ResetDialog({ vm: { name } }: { vm: Vm }) {
  return (
    <FormDialog
      danger
      title={`Reset ${name}`}
      operation="VmReset"
      action="Reset"
      command={clusterctl("vm reset", [name])}
      onSubmit={() => call("VmReset", { path: { vm: name } })}
    >
      <p>This works like a hardware reset button. Data that the guest has not written to its disks is lost.</p>
    </FormDialog>
  );
}
