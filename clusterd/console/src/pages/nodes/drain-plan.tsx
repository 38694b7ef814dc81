// Shows the plan of a drain, to other nodes or to another cluster, and starts it.
import { call } from "../../api/client";
import { useRemoteNames } from "../../api/names";
import { ONCE, useLoad } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { capitalize, count, duration, NONE } from "../../lib/format";
import { parseTimeout } from "../../lib/parse";
import { href, navigate } from "../../lib/router";
import { Badge, type Tone } from "../../ui/badge";
import { FormDialog } from "../../ui/dialog";
import { Advanced, CheckField, FieldRow, SelectField, TimeoutField, useForm } from "../../ui/form";
import { Reason } from "../../ui/message";
import { Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { MappingFields, mappingOf, NO_MAPPING, RemoteMoves, WITHOUT_BACKUPS } from "../remotes/moves";

type Move = Schema<"DrainMove">;

const METHODS: Record<string, [Tone, string] | undefined> = {
  live: ["ok", "Live migration"],
  shutdown: ["warn", "Shutdown"],
  later: ["neutral", "Later"],
  none: ["bad", "Cannot move"],
};

const COLUMNS: Column<Move>[] = [
  { title: "VM", value: ({ vm }) => vm },
  {
    title: "Method",
    value: ({ how }) => how,
    cell: ({ how }) => <Badge tone={METHODS[how]?.[0]}>{METHODS[how]?.[1] ?? how}</Badge>,
  },
  { title: "Destination", value: ({ to }) => to || NONE },
  { title: "Estimate", kind: "number", cell: ({ predicted_ms }) => (predicted_ms ? duration(predicted_ms) : NONE) },
  { title: "Reason", kind: "text", cell: ({ why }) => <Reason text={capitalize(why.replace(/^drain: /, ""))} /> },
];

export function DrainMoves({ label, moves }: { label: string; moves: readonly Move[] }) {
  return <Table label={label} rows={moves} columns={COLUMNS} rowKey={({ vm }) => vm} />;
}

export function DrainDialog({ node }: { node: string }) {
  const remotes = useRemoteNames();
  const { values, field } = useForm({
    remote: "",
    deadline: "",
    onDeadline: "stay",
    allow_quorum_loss: false,
    ...NO_MAPPING,
  });
  const { remote, with_storage, allow_quorum_loss } = values;
  const { mapping, flags } = mappingOf(values);
  const deadline_s = parseTimeout(values.deadline);
  const shutdown_at_deadline = !!deadline_s && values.onDeadline === "shutdown";
  const path = { node };

  const drain = async (dry_run: boolean) =>
    remote
      ? call("NodeDrainRemote", { path, body: { remote, mapping, allow_quorum_loss, dry_run } })
      : call("NodeDrain", {
          path,
          body: { with_storage, deadline_s, shutdown_at_deadline, allow_quorum_loss, dry_run },
        });
  const plan = useLoad(JSON.stringify([remote, mapping]), () => drain(true), ONCE);
  const options = remote
    ? { "to-cluster": remote, ...flags }
    : { "with-storage": with_storage, deadline: values.deadline, "on-deadline": shutdown_at_deadline && "shutdown" };
  const command = clusterctl("drain", [node], { ...options, "allow-quorum-loss": allow_quorum_loss });
  // The plan for a remote does not tell whether the quorum needs the node.
  const mayNeedVote =
    plan.data && (!("node" in plan.data) || plan.data.power_off !== (plan.data.storage?.problem ?? ""));
  const submit = async () => {
    await drain(false);
    navigate(href("nodes", node));
  };

  return (
    <FormDialog
      wide
      title={`Drain ${node}`}
      action="Start drain"
      operation="NodeDrain"
      command={command}
      disabled={!plan.data && "There is no plan yet"}
      onSubmit={submit}
    >
      {remotes.length > 0 && (
        <SelectField
          label="Destination"
          options={[["", "Other nodes of this cluster"], ...remotes.map((name) => [name, `Remote ${name}`] as const)]}
          {...field("remote")}
        />
      )}
      <CheckField label="Also migrate disks that the destination cannot access" {...field("with_storage")} />
      <Loaded query={plan}>
        {(plan) => ("node" in plan ? <Plan plan={plan} /> : <RemoteMoves moves={plan.moves} />)}
      </Loaded>
      {remote && <CheckField label={WITHOUT_BACKUPS} {...field("without_backups")} />}
      {mayNeedVote && (
        <CheckField
          label="Drain even if the cluster loses its quorum without this node"
          {...field("allow_quorum_loss")}
        />
      )}
      <Advanced>
        {remote ? (
          <MappingFields volumes={field("volumes")} networks={field("networks")} />
        ) : (
          <FieldRow>
            <TimeoutField
              label="Deadline"
              placeholder="20m"
              hint="When to stop waiting for migrations."
              {...field("deadline")}
            />
            <SelectField
              label="VMs that remain then"
              disabled={!deadline_s}
              options={[
                ["stay", "Stay on the node"],
                ["shutdown", "Shut down and restart elsewhere"],
              ]}
              {...field("onDeadline")}
            />
          </FieldRow>
        )}
      </Advanced>
    </FormDialog>
  );
}

function Plan({ plan }: { plan: Schema<"DrainPlan"> }) {
  const { node, moves, cannot_move, making_room, predicted_ms, power_off } = plan;
  return (
    <>
      {moves.length === 0 ? (
        <Notice tone="info">{node} runs no VMs. It will accept none until it is uncordoned.</Notice>
      ) : (
        <>
          <p>
            <strong>
              {count(moves.length - cannot_move, "VM")} will move
              {predicted_ms > 0 && ` in about ${duration(predicted_ms)}`}.
            </strong>{" "}
            <span class="muted">{capitalize(plan.predicted_from)}</span>
          </p>
          <DrainMoves label="Drain plan" moves={moves} />
        </>
      )}
      {making_room.length > 0 && (
        <>
          <h3>These VMs move first, to make room</h3>
          <DrainMoves label="Moves that make room" moves={making_room} />
        </>
      )}
      {cannot_move > 0 && (
        <Notice tone="warn">{count(cannot_move, "VM")} cannot move, so the drain will be incomplete.</Notice>
      )}
      {[power_off, ...plan.warnings].filter(Boolean).map((warning) => (
        <Notice key={warning} tone="warn">
          {capitalize(warning)}
        </Notice>
      ))}
    </>
  );
}
