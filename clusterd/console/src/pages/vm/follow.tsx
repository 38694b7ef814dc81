// Dialogs that follow an operation or a migration to its end. Closing one does not cancel the work.
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { bytes, capitalize, label, microseconds, rate } from "../../lib/format";
import { href } from "../../lib/router";
import { Meter } from "../../ui/badge";
import { Button } from "../../ui/button";
import { Dialog, openDialog } from "../../ui/dialog";
import { Notice } from "../../ui/states";
import { MigrationProgress } from "../migrations/table";

const PROGRESS = { everyMs: 500 };

/** `createdVm` is linked when the operation has succeeded. */
export function followOperation(title: string, started: Schema<"OperationView">, createdVm?: string) {
  openDialog(<OperationDialog title={title} started={started} createdVm={createdVm} />);
}

function OperationDialog(props: { title: string; started: Schema<"OperationView">; createdVm: string | undefined }) {
  const { title, started, createdVm } = props;
  const path = { id: started.id };
  const { state, summary, error, done_bytes, total_bytes } =
    useQuery("OperationGet", { path }, PROGRESS).data ?? started;
  const open = state === "queued" || state === "running";
  const link = createdVm && (
    <a class="button small" href={href("vms", createdVm)}>
      Open {createdVm}
    </a>
  );
  return (
    <Dialog title={title}>
      {started.warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {capitalize(warning)}
        </Notice>
      ))}
      {state === "succeeded" && (
        <Notice tone="ok" title="Succeeded" action={link}>
          {summary}
        </Notice>
      )}
      {state !== "succeeded" && error && (
        <Notice tone={open ? "warn" : "bad"} title={open ? "Retrying" : label(state)}>
          {capitalize(error)}
        </Notice>
      )}
      {open && (
        <Meter
          progress
          label={title}
          value={done_bytes}
          max={total_bytes}
          text={total_bytes ? `${bytes(done_bytes)} of ${bytes(total_bytes)}` : label(state)}
        />
      )}
      <div class="row spread">
        <p class="muted">
          Operation <a href={href("operations", started.id)}>{started.id}</a>
          {open && " continues if you close this dialog."}
        </p>
        {open && (
          <Button small operation="OperationCancel" onClick={() => call("OperationCancel", { path })}>
            Cancel operation
          </Button>
        )}
      </div>
    </Dialog>
  );
}

export function followMigration(started: Schema<"MigrationView"> | null) {
  if (started) openDialog(<MigrationDialog started={started} />);
}

function MigrationDialog({ started }: { started: Schema<"MigrationView"> }) {
  const migration = useQuery("MigrationGet", { path: { migration: started.id } }, PROGRESS).data ?? started;
  const { vm, state, to, in_place, measured, blackout_us, total_us } = migration;
  return (
    <Dialog title={`Migration of ${started.vm}`}>
      {state === "cut-over" && (
        <Notice tone="ok" title={in_place ? `The disks of ${vm} have moved` : `${started.vm} is now on ${to}`}>
          {measured && `It took ${microseconds(total_us)}, with ${microseconds(blackout_us)} of downtime.`}
        </Notice>
      )}
      {state === "aborted" && (
        <Notice tone="bad" title="The migration was aborted">
          {capitalize(migration.reason)}
        </Notice>
      )}
      {(state === "queued" || state === "active") && <MigrationStatus migration={migration} />}
      <p class="muted">
        See the <a href={href("migrations", started.id)}>details of migration {started.id}</a>.
      </p>
    </Dialog>
  );
}

/** The progress of a queued or active migration. */
export function MigrationStatus({ migration }: { migration: Schema<"MigrationView"> }) {
  const { id, from, to, remote, state, stage, rate_bytes_s, cancellable } = migration;
  const cancel = () => call("MigrationCancel", { path: { migration: id } });
  return (
    <div class="migration-status">
      <div class="row spread">
        <span>
          <strong>
            {from} → {to || remote || "a suitable node"}
          </strong>{" "}
          <span class="muted">
            {state === "queued" ? "queued" : stage}
            {rate_bytes_s > 0 && ` at ${rate(rate_bytes_s)}`}
          </span>
        </span>
        <Button small operation="MigrationCancel" disabled={!cancellable && "Too late to cancel"} onClick={cancel}>
          Cancel migration
        </Button>
      </div>
      <MigrationProgress migration={migration} />
    </div>
  );
}
