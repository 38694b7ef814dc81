// The progress of a node's drain, and whether the node can be powered off afterwards.
import { ONCE, useQuery } from "../../api/query";
import { quorumLost, reachable } from "../../api/state";
import type { Schema } from "../../api/types";
import { capitalize, count, duration, list, microseconds } from "../../lib/format";
import { Meter } from "../../ui/badge";
import { Card } from "../../ui/layout";
import { Reason } from "../../ui/message";
import { Notice } from "../../ui/states";
import { MigrationTable } from "../migrations/table";
import type { Node } from "./actions";
import { DrainMoves } from "./drain-plan";

const PROGRESS_EVERY_MS = 1000;

type Status = Schema<"DrainStatus">;

export function DrainStatus({ node }: { node: Node }) {
  const everyMs = node.state === "draining" ? PROGRESS_EVERY_MS : undefined;
  const { data: status, error } = useQuery("NodeDrainStatus", { path: { node: node.name } }, { everyMs });
  if (!status) return null;
  const { state, machines, gone, moving, waiting, stuck, stranded, returning } = status;
  if (state === "not-draining") {
    return returning.length > 0 ? (
      <Notice tone="info" title="Failback in progress">
        Still to return: {list(returning)}
      </Notice>
    ) : null;
  }
  return (
    <Card title="Drain">
      {state === "draining" ? (
        <div role="status" class="stack">
          <strong>Draining: do not power off {node.name} yet</strong>
          <Meter
            progress
            label="Drain progress"
            value={gone}
            max={machines}
            text={`${gone} of ${count(machines, "VM")} moved`}
          />
        </div>
      ) : (
        <Verdict status={status} confirmed={!error && reachable.value && !quorumLost.value} />
      )}
      {status.storage && <StorageNotices storage={status.storage} />}
      {moving.length > 0 && <MigrationTable migrations={moving} />}
      {moving.map((migration) => (
        <EarlierAttempt key={migration.id} migration={migration} />
      ))}
      {waiting.length > 0 && <p class="muted">Waiting: {list(waiting)}</p>}
      {stuck.length > 0 && <DrainMoves label="VMs that cannot move" moves={stuck} />}
      {stranded.length > 0 && (
        <Notice tone="warn">
          These stopped VMs have disks that only this node can access, and cannot start while it is off:{" "}
          {list(stranded)}
        </Notice>
      )}
    </Card>
  );
}

/** The verdict already includes the storage's objection. */
function StorageNotices({ storage: { recovery, warnings } }: { storage: Schema<"DrainStorage"> }) {
  return (
    <>
      {recovery && (
        <Notice tone="info" title="Wait for the storage to recover before you take another node down">
          {recovery}
        </Notice>
      )}
      {warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {capitalize(warning)}
        </Notice>
      ))}
    </>
  );
}

/** Says why this drain is migrating a VM again. */
function EarlierAttempt({ migration: { vm, cause, from, to } }: { migration: Schema<"MigrationView"> }) {
  const history = useQuery("MigrationList", { query: { vm, all: true } }, ONCE).data?.migrations ?? [];
  const ended = history.filter(({ ended_at }) => ended_at !== null);
  const last = ended.toSorted((a, b) => (a.ended_at ?? "").localeCompare(b.ended_at ?? "")).at(-1);
  if (last?.state !== "aborted" || last.cause !== cause || last.from !== from) return null;
  return <Reason text={`${vm} did not move to ${last.to}: ${last.reason}. Trying ${last.to === to ? "again" : to}.`} />;
}

function Verdict({ status, confirmed }: { status: Status; confirmed: boolean }) {
  const { node, state, gone, shut_down, power_off, storage } = status;
  if (state === "incomplete") {
    return (
      <Notice tone="bad" title="The drain is incomplete">
        {node} still runs VMs. Do not power it off.
      </Notice>
    );
  }
  // An old verdict could lead someone to power off a node that the quorum needs by now.
  if (!confirmed || power_off) {
    return (
      <Notice tone="warn" title="Drained, but do not power it off yet">
        {confirmed ? capitalize(power_off) : "The cluster's current state is unknown."}
        {confirmed && storage?.problem && (
          <p>{storage.needs_action ? "Waiting will not resolve this." : "Waiting for the storage…"}</p>
        )}
      </Notice>
    );
  }
  const migrated = gone - shut_down;
  return (
    <Notice tone="ok" title="Safe to power off">
      {node} runs no VMs.
      {migrated > 0 &&
        ` ${count(migrated, "VM")} migrated in ${duration(status.elapsed_ms)}, with a longest downtime of ${microseconds(status.longest_blackout_us)}.`}
      {shut_down > 0 && ` ${count(shut_down, "VM")} had to be shut down.`} Uncordon it to return it to service.
    </Notice>
  );
}
