// The dialog that checks and starts a live migration.
import { call } from "../../api/client";
import { ONCE, type Query, useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { capitalize, count, duration } from "../../lib/format";
import { parseIn, parseRate, sizeText } from "../../lib/parse";
import { Tags } from "../../ui/badge";
import { FormDialog } from "../../ui/dialog";
import { Advanced, BandwidthField, CheckField, FieldRow, SelectField, UnitField, useForm } from "../../ui/form";
import { ErrorNotice, Notice } from "../../ui/states";
import { Checks } from "./checks";
import { NodeField } from "./fields";
import { followMigration } from "./follow";
import { optionsOf, type Vm } from "./model";

export const CONVERGENCE_NAMES: Record<Schema<"HotGuest">, string> = {
  usual: "Default",
  slow: "Throttle the guest",
  leave: "Abort the migration",
  stop: "Pause the guest",
  "post-copy": "Switch to post-copy",
};
export const CONVERGENCE_LABEL = "If memory changes faster than it is copied";

interface Options {
  to: string;
  withStorage: boolean;
  bandwidth: string;
  downtime: string;
  hotGuest: Schema<"HotGuest">;
}

export function MigrateDialog({ vm }: { vm: Vm }) {
  const { values, field } = useForm<Options>({
    to: "",
    withStorage: false,
    bandwidth: "",
    downtime: "",
    hotGuest: "usual",
  });
  const path = { vm: vm.name };
  const bandwidth = parseRate(values.bandwidth) ?? 0;
  const body = {
    to: values.to,
    with_storage: values.withStorage,
    bandwidth_max_bytes_s: bandwidth,
    downtime_max_ms: parseIn("ms", values.downtime) ?? 0,
    hot_guest: values.hotGuest,
  };
  const check = useQuery("VmMigrate", { path, body: { ...body, dry_run: true } }, ONCE);
  const command = clusterctl("migrate", [vm.name], {
    to: values.to,
    "with-storage": values.withStorage,
    bandwidth: bandwidth > 0 && sizeText(bandwidth),
    "downtime-max-ms": values.downtime,
    convergence: values.hotGuest !== "usual" && values.hotGuest,
  });
  return (
    <FormDialog
      title={`Migrate ${vm.name}`}
      operation="VmMigrate"
      action="Migrate"
      disabled={check.data?.checks.some(({ passed }) => !passed) && "A check has failed"}
      command={command}
      onSubmit={async () => followMigration((await call("VmMigrate", { path, body })).migration)}
    >
      <NodeField label="Destination" hint={`The VM runs on ${vm.node} now.`} except={vm.node} {...field("to")} />
      <CheckField label="Also move disks that the destination cannot access" {...field("withStorage")} />
      <Advanced>
        <FieldRow>
          <BandwidthField label="Bandwidth per second" placeholder="No limit" {...field("bandwidth")} />
          <UnitField label="Downtime target" unit="ms" placeholder="Default" min={1} {...field("downtime")} />
        </FieldRow>
        <SelectField label={CONVERGENCE_LABEL} options={optionsOf(CONVERGENCE_NAMES)} {...field("hotGuest")} />
      </Advanced>
      <Preflight check={check} />
    </FormDialog>
  );
}

/** The result of a migration's dry run. */
export function Preflight({ check: { data, error } }: { check: Query<Schema<"VmMigrateReply">> }) {
  if (error) return <ErrorNotice error={error} />;
  if (!data) return <Checking />;
  const failed = data.checks.filter(({ passed }) => !passed);
  if (failed.length > 0) {
    return (
      <>
        <Notice tone="bad" title={`${failed.length} of ${count(data.checks.length, "check")} failed`} />
        <Checks label="Failed checks" checks={failed} />
      </>
    );
  }
  return (
    <>
      <Notice tone="ok" title={`All ${count(data.checks.length, "check")} passed`}>
        It should take about {duration(data.predicted_ms)}. The downtime target is{" "}
        {duration(data.predicted_blackout_ms)}.
      </Notice>
      <Warnings warnings={data.warnings} />
      <Advanced title="Show the checks">
        <Tags tags={data.checks.map(({ name }) => name)} />
      </Advanced>
    </>
  );
}

export const Checking = () => <Notice tone="info" title="Checking…" />;

export function Warnings({ warnings }: { warnings: string[] }) {
  return warnings.length > 0 ? <Notice tone="warn">{warnings.map(capitalize).join("\n")}</Notice> : null;
}
