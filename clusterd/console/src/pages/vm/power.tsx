// Dialogs that start, stop, shut down, reboot and reset a VM.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { clusterctl } from "../../lib/command";
import { duration } from "../../lib/format";
import { parseTimeout } from "../../lib/parse";
import { FormDialog } from "../../ui/dialog";
import { CheckField, TimeoutField, useForm } from "../../ui/form";
import { NodeField } from "./fields";
import { followOperation } from "./follow";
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

export function StopDialog({ vm: { name, shutdown_timeout_s } }: { vm: Vm }) {
  const [force, setForce] = useState(false);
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

export function ShutdownDialog({ vm: { name } }: { vm: Vm }) {
  const { values, field } = useForm({ timeout: "5m", force: false });
  const { timeout, force } = values;
  const shutDown = async () =>
    followOperation(
      `Shutdown of ${name}`,
      await call("VmShutdown", { path: { vm: name }, body: { timeout_s: parseTimeout(timeout), force } }),
    );
  return (
    <FormDialog
      title={`Shut down ${name}`}
      operation="VmShutdown"
      action="Shut down"
      danger={force}
      command={clusterctl("vm shutdown", [name], { timeout, "force-after-timeout": force })}
      onSubmit={shutDown}
    >
      <TimeoutField required label="Timeout" hint="How long to wait for the guest." {...field("timeout")} />
      <CheckField
        label="Power off after the timeout"
        hint="Otherwise a guest that does not shut down keeps running."
        {...field("force")}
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
