// Tests a replica, fails over to it, switches the roles, or ends the replication.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { dateTime, relative } from "../../lib/format";
import { confirm } from "../../ui/confirm";
import { FormDialog } from "../../ui/dialog";
import { type Option, SelectField } from "../../ui/form";
import { toast } from "../../ui/toast";

export type Replica = Schema<"ReplicaView">;

const mark = (point?: Schema<"ReplicaPoint">) => (point?.suspect ? ", suspect" : "");

/** Returns a field that chooses a point, and the request and flags that use the choice. */
function usePoint({ vm, points }: Replica) {
  const [name, setName] = useState("");
  const newest = points.findLast(({ kind }) => kind !== "unverified") ?? points.at(-1);
  const options = points
    .filter(({ kind }) => kind !== "latest")
    .map((it): Option<string> => [it.name, `${dateTime(it.at)} (${relative(it.at)}, ${it.kind}${mark(it)})`])
    .reverse();
  const field = (
    <SelectField
      label="Recovery point"
      options={[["", `The newest (${relative(newest?.at ?? null)}${mark(newest)})`], ...options]}
      value={name}
      onChange={setName}
    />
  );
  return { field, body: { selection: { vms: [vm] }, point: { name } }, flags: { point: name } };
}

export function TestDialog({ replica }: { replica: Replica }) {
  const { field, body, flags } = usePoint(replica);
  const submit = async () => {
    const { vms } = await call("ReplicaTest", { body: { ...body, start: true } });
    for (const { clone } of vms) toast(`${clone} starts when its disks are ready`);
  };
  return (
    <FormDialog
      title={`Test the replica of ${replica.vm}`}
      action="Test"
      operation="ReplicaTest"
      command={clusterctl("replica test", [replica.vm], flags)}
      onSubmit={submit}
    >
      <p>A clone starts with its NICs disconnected, and replication continues. Delete the clone afterwards.</p>
      {field}
    </FormDialog>
  );
}

export function FailoverDialog({ replica }: { replica: Replica }) {
  const { vm, remote } = replica;
  const { field, body, flags } = usePoint(replica);
  const submit = async () => {
    await call("ReplicaFailover", { body });
    toast(`Starting ${vm} here`);
  };
  return (
    <FormDialog
      danger
      title={`Fail over ${vm}`}
      action="Fail over"
      operation="ReplicaFailover"
      command={clusterctl("replica failover", [vm], flags)}
      warning={`If ${remote} is only cut off, its copy keeps running until the clusters meet again.`}
      onSubmit={submit}
    >
      <p>{vm} starts here. Writes after the recovery point are missing.</p>
      {field}
    </FormDialog>
  );
}

export const verify = ({ vm, remote }: Replica) =>
  confirm({
    title: `Verify the replica of ${vm}`,
    text: `This cluster and ${remote} read all disks at full speed. A new point repairs any difference.`,
    action: "Verify",
    operation: "ReplicaVerify",
    command: clusterctl("replica verify", [vm]),
    run: () => call("ReplicaVerify", { body: { selection: { vms: [vm] } } }),
    done: `Verifying ${vm}`,
  });

export const switchOver = ({ vm, remote }: Replica) =>
  confirm({
    title: `Switch ${vm} to ${remote}`,
    text: `The guest shuts down here, or is powered off after its shutdown timeout, and starts in ${remote}. It is then replicated back to this cluster.`,
    action: "Switch",
    operation: "ReplicaSwitch",
    command: clusterctl("replica switch", [vm]),
    run: () => call("ReplicaSwitch", { body: { selection: { vms: [vm] } } }),
    done: `Switching ${vm} to ${remote}`,
  });

export const cancelSwitch = ({ vm }: Replica) =>
  confirm({
    title: `Cancel the switch of ${vm}`,
    text: "The VM stays in this cluster. If the guest was asked to shut down, it restarts.",
    action: "Cancel switch",
    operation: "ReplicaSwitch",
    command: clusterctl("replica switch", [vm], { cancel: true }),
    run: () => call("ReplicaSwitch", { body: { selection: { vms: [vm] }, cancel: true } }),
    done: `Cancelled the switch of ${vm}`,
  });

export const remove = ({ vm, remote, role, points }: Replica) =>
  confirm({
    title: `End the replication of ${vm}`,
    text:
      role === "primary"
        ? `The VM stays here, and ${remote} keeps its copy and its recovery points.`
        : points.length > 0
          ? "The copy stays as a stopped VM, with its recovery points as snapshots and its NICs disconnected."
          : "The replica has no recovery point yet, so its incomplete disks are deleted.",
    action: "End replication",
    danger: true,
    operation: "ReplicaDelete",
    command: clusterctl("replica delete", [vm]),
    run: () => call("ReplicaDelete", { body: { selection: { vms: [vm] } } }),
    done: `Ended the replication of ${vm} here`,
  });
