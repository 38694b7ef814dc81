// Cancels a migration, limits its bandwidth, or resolves an unfinished move between clusters.
import { Ban, Gauge } from "lucide-preact";
import { call } from "../../api/client";
import { clusterctl } from "../../lib/command";
import { parseRate, sizeText } from "../../lib/parse";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { BandwidthField, CheckField, SelectField, useForm } from "../../ui/form";
import { Notice } from "../../ui/states";
import { toast } from "../../ui/toast";
import { isOpen, type Migration } from "./table";

export function MigrationActions({ migration }: { migration: Migration }) {
  const { id, vm, from } = migration;
  const cancel = () =>
    confirm({
      title: `Cancel migration ${id}`,
      text: `${vm} stays on ${from}.`,
      action: "Cancel migration",
      danger: true,
      operation: "MigrationCancel",
      command: clusterctl("migration cancel", [id]),
      run: () => call("MigrationCancel", { path: { migration: id } }),
    });
  return (
    <>
      {migration.unfinished && (
        <Button operation="MigrationResolve" onClick={() => openDialog(<ResolveDialog migration={migration} />)}>
          Resolve
        </Button>
      )}
      {isOpen(migration) && (
        <>
          <Button operation="MigrationLimit" icon={Gauge} onClick={() => openDialog(<LimitDialog id={id} />)}>
            Limit bandwidth
          </Button>
          <Button
            operation="MigrationCancel"
            icon={Ban}
            disabled={!migration.cancellable && "The cutover has begun"}
            onClick={cancel}
          >
            Cancel migration
          </Button>
        </>
      )}
    </>
  );
}

function LimitDialog({ id }: { id: string }) {
  const { values, field } = useForm({ limit: "" });
  const limit = parseRate(values.limit) ?? 0;
  const submit = async () => {
    await call("MigrationLimit", { path: { migration: id }, body: { bandwidth_max_bytes_s: limit } });
    toast(`Changed the bandwidth limit of ${id}`);
  };
  return (
    <FormDialog
      title={`Limit the bandwidth of ${id}`}
      action="Apply"
      operation="MigrationLimit"
      command={clusterctl("migration limit", [id], { bandwidth: sizeText(limit) })}
      onSubmit={submit}
    >
      <BandwidthField
        label="Bytes per second"
        placeholder="50M"
        hint="If empty, only the node's limit applies."
        {...field("limit")}
      />
    </FormDialog>
  );
}

function ResolveDialog({ migration: { id, vm, remote } }: { migration: Migration }) {
  const { values, field } = useForm({ decision: "", force: false });
  const keep = values.decision === "keep";
  const force = keep && values.force;
  return (
    <FormDialog
      title={`Resolve move ${id}`}
      action="Resolve"
      danger
      operation="MigrationResolve"
      command={clusterctl("migration resolve", [id], { keep, discard: values.decision === "discard", force })}
      onSubmit={() => call("MigrationResolve", { path: { migration: id }, body: { keep, force } })}
    >
      <Notice tone="warn">
        Do this only if {remote} is permanently gone or has lost its record of the move. Otherwise, {vm} could run in
        both clusters or in neither.
      </Notice>
      <SelectField
        label="Decision"
        required
        options={[
          ["", "Choose…"],
          ["keep", "Keep the VM in this cluster"],
          ["discard", `Leave the VM to ${remote}`],
        ]}
        {...field("decision")}
      />
      {keep && <CheckField label="Keep it even if its disks are not known to be complete" {...field("force")} />}
    </FormDialog>
  );
}
