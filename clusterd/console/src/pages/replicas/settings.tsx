// Starts to replicate VMs, or changes this cluster's settings of a replicated VM.
import { call } from "../../api/client";
import { useRemoteNames } from "../../api/names";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { pairs } from "../../lib/format";
import { durationText, parseDuration, parseList, parsePairs, parseRate, parseSize, sizeText } from "../../lib/parse";
import { FormDialog } from "../../ui/dialog";
import {
  Advanced,
  BandwidthField,
  CheckField,
  DurationField,
  FieldRow,
  NumberField,
  PairsField,
  SelectField,
  SizeField,
  TextField,
  useForm,
} from "../../ui/form";
import { toast } from "../../ui/toast";
import { onlyChoice } from "../vm/fields";
import type { Replica } from "./actions";

/** A Boolean option of clusterctl takes its value only after `=`. */
const booleanFlag = (name: string, value: boolean, old: boolean) => ({ [`${name}=${String(value)}`]: value !== old });

/** Returns the fields of the primary's settings, and their values for the API and for clusterctl. */
function useSending(old?: Schema<"ReplicaSending"> | null) {
  const initial = {
    every: durationText(old?.every_s ?? 300),
    verifyEvery: old?.verify_every_s ? durationText(old.verify_every_s) : "",
    bandwidth: old?.bandwidth_max_bytes_s ? `${sizeText(old.bandwidth_max_bytes_s)}/s` : "",
    quiesce: old?.quiesce ?? false,
    allowStop: old?.allow_stop ?? true,
  };
  const { values, field } = useForm(initial);
  const fields = (
    <>
      <FieldRow>
        <DurationField required label="Interval" hint="From 30s to 1d." {...field("every")} />
        <BandwidthField label="Bandwidth per VM" placeholder="No limit" {...field("bandwidth")} />
      </FieldRow>
      <DurationField label="Verify all disks within" placeholder="7d" {...field("verifyEvery")} />
      <CheckField label="Freeze the file systems for each point" hint="Needs the guest agent." {...field("quiesce")} />
      <CheckField label="Let the remote stop the VM here after its failover" {...field("allowStop")} />
    </>
  );
  const request = {
    every_s: parseDuration(values.every),
    bandwidth_max_bytes_s: parseRate(values.bandwidth) ?? 0,
    verify_every_s: parseDuration(values.verifyEvery),
    quiesce: values.quiesce,
    allow_stop: values.allowStop,
  };
  const flags = {
    every: values.every,
    "verify-every": values.verifyEvery,
    bandwidth: values.bandwidth || (initial.bandwidth && "off"),
    ...booleanFlag("quiesce", values.quiesce, initial.quiesce),
    ...booleanFlag("allow-stop", values.allowStop, initial.allowStop),
  };
  return { fields, request, flags };
}

export function CreateDialog() {
  const remotes = useRemoteNames();
  const { values, field } = useForm({ vms: "", tags: "", remote: "", volumes: "", networks: "" });
  const sending = useSending();
  const remote = values.remote || onlyChoice(remotes);
  const selection = { vms: parseList(values.vms), tags: parseList(values.tags) };
  const mapping = { volumes: parsePairs(values.volumes) ?? {}, networks: parsePairs(values.networks) ?? {} };
  const submit = async () => {
    const { vms } = await call("ReplicaCreate", { body: { selection, remote, mapping, sending: sending.request } });
    toast(`Replicating ${vms.map(({ vm }) => vm).join(", ")} to ${remote}`);
  };
  return (
    <FormDialog
      title="Replicate VMs"
      action="Replicate"
      operation="ReplicaCreate"
      disabled={selection.vms.length + selection.tags.length === 0 && "Enter a VM or a tag"}
      command={clusterctl("replica create", selection.vms, {
        tag: selection.tags.join(),
        "to-cluster": remote || "REMOTE",
        ...sending.flags,
        "map-volume": pairs(mapping.volumes),
        "map-network": pairs(mapping.networks),
      })}
      onSubmit={submit}
    >
      <FieldRow>
        <TextField label="VMs" placeholder="db, web" {...field("vms")} />
        <TextField label="Tags" placeholder="prod" {...field("tags")} />
      </FieldRow>
      <SelectField
        required
        label="Remote"
        hint={remotes.length === 0 ? "Pair with another cluster first, under Remotes." : undefined}
        options={remote ? remotes : [["", "Choose…"], ...remotes]}
        {...field("remote")}
        value={remote}
      />
      {sending.fields}
      <Advanced>
        <PairsField label="Volume mapping" placeholder="vol-a=fast" {...field("volumes")} />
        <PairsField label="Network mapping" placeholder="prod=lan" {...field("networks")} />
      </Advanced>
    </FormDialog>
  );
}

export function EditDialog({ replica }: { replica: Replica }) {
  const { vm, role, points, sending: oldSending, retention: old } = replica;
  const sending = useSending(oldSending);
  const { values, field } = useForm({
    keep: String(old?.keep ?? ""),
    every: old?.keep_every_s ? durationText(old.keep_every_s) : "",
    space: old?.space_bytes ? sizeText(old.space_bytes) : "",
    prune: false,
  });
  const retention = {
    keep: Number(values.keep),
    keep_every_s: parseDuration(values.every),
    space_bytes: parseSize(values.space) ?? 0,
  };
  const lowers = retention.keep < (old?.keep ?? 0);
  const retained = points.filter(({ kind }) => kind === "retained").reverse();
  const newest = points.findLast(({ kind }) => kind === "retained" || kind === "latest");
  const dropped = lowers ? retained.slice(retention.keep).filter((point) => point !== newest) : [];
  const prune = dropped.length > 0 && values.prune;
  const retentionFlags = { keep: values.keep, "keep-every": values.every, space: values.space || "off", prune };
  const sends = role === "primary";
  const submit = async () => {
    const changes = sends ? { sending: sending.request } : { retention, prune };
    await call("ReplicaSet", { body: { selection: { vms: [vm] }, ...changes } });
    toast(`Saved the replication of ${vm}`);
  };
  return (
    <FormDialog
      title={`Edit the replication of ${vm}`}
      action="Save"
      operation="ReplicaSet"
      command={clusterctl("replica set", [vm], sends ? sending.flags : retentionFlags)}
      onSubmit={submit}
    >
      {sends && sending.fields}
      {!sends && (
        <>
          <FieldRow>
            <NumberField required label="Older points to keep" max={31} {...field("keep")} />
            <DurationField required label="Time between them" {...field("every")} />
          </FieldRow>
          {dropped.length > 0 && (
            <CheckField
              label="Delete the points that are no longer kept"
              hint={dropped.map(({ name }) => name).join(", ")}
              {...field("prune")}
            />
          )}
          <SizeField
            label="Space for the points"
            hint="New data is refused while the points take more."
            placeholder="No limit"
            {...field("space")}
          />
        </>
      )}
    </FormDialog>
  );
}
