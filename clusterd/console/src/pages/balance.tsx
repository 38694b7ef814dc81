// The load balancer's current plan, within the cluster and across remotes.
import { ArrowRight, Globe, Play, Scale } from "lucide-preact";
import { call } from "../api/client";
import { useRemoteNames } from "../api/names";
import { ONCE, useLoad, useQuery } from "../api/query";
import { cluster } from "../api/state";
import type { Schema } from "../api/types";
import { clusterctl } from "../lib/command";
import { capitalize, count, duration, label, percent } from "../lib/format";
import { href } from "../lib/router";
import { ObjectLink } from "../ui/badge";
import { Button } from "../ui/button";
import { confirm } from "../ui/confirm";
import { FormDialog, openDialog } from "../ui/dialog";
import { Advanced, CheckField, ChoicesField, useForm } from "../ui/form";
import { Card, Page, Properties, Stat } from "../ui/layout";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { toast } from "../ui/toast";
import { MappingFields, mappingOf, NO_MAPPING, RemoteMoves, WITHOUT_BACKUPS } from "./remotes/moves";

type Move = Schema<"BalanceMove">;

const VM: Column<Move> = { title: "VM", value: ({ vm }) => vm, cell: ({ vm }) => <ObjectLink kind="vm" name={vm} /> };
const REASON: Column<Move> = { title: "Reason", kind: "text", width: "50%", cell: ({ why }) => capitalize(why) };
const MOVE_COLUMNS: Column<Move>[] = [
  VM,
  {
    title: "Nodes",
    cell: ({ from, to }) => (
      <span class="row">
        {from} <ArrowRight class="muted" role="img" aria-label="to" /> {to}
      </span>
    ),
  },
  { title: "Gain", kind: "number", value: ({ gain }) => gain, cell: ({ gain }) => percent(gain) },
  { title: "Estimate", kind: "number", cell: ({ cost_ms }) => duration(cost_ms) },
  REASON,
];
const STAY_COLUMNS: Column<Move>[] = [VM, { title: "Node", value: ({ from }) => from }, REASON];

const run = () =>
  confirm({
    title: "Balance the load",
    text: "The balancer computes its plan again and queues the migrations.",
    action: "Balance now",
    operation: "BalanceRun",
    command: clusterctl("balance run"),
    run: async () => {
      const { moves, verdict } = await call("BalanceRun");
      toast(moves.length > 0 ? `Queued ${count(moves.length, "migration")}` : capitalize(verdict));
    },
  });

export default function Balance() {
  const query = useQuery("BalanceStatus", {}, { on: ["migration"], everyMs: 10_000 });
  const remotes = useRemoteNames();
  const actions = (
    <>
      {remotes.length > 0 && (
        <Button icon={Globe} operation="BalanceRemote" onClick={() => openDialog(<AcrossDialog remotes={remotes} />)}>
          Balance across clusters
        </Button>
      )}
      <Button variant="primary" icon={Play} operation="BalanceRun" onClick={run}>
        Balance now
      </Button>
    </>
  );
  return (
    <Page title="Load balancing" description="The balancer migrates VMs away from overloaded nodes." actions={actions}>
      <Loaded query={query}>
        {(plan) => (
          <>
            <div class="stats">
              <Stat label="Mode" value={plan.automatic ? "Automatic" : "Manual"}>
                <a href={href("settings")}>Change in the settings</a>
              </Stat>
              <Stat label="Aggressiveness" value={label(plan.level)} />
              <Stat label="Imbalance now" value={plan.imbalance_before.toFixed(2)}>
                0 is even
              </Stat>
              <Stat label="After the plan" value={plan.imbalance_after.toFixed(2)}>
                {count(plan.moves.length, "migration")}
              </Stat>
            </div>
            <Card flush title="Plan" description={plan.moves.length > 0 && capitalize(plan.verdict)}>
              <Table
                label="Plan"
                rows={plan.moves}
                columns={MOVE_COLUMNS}
                rowKey={({ vm }) => vm}
                empty={
                  <Empty icon={Scale} title="Nothing to move">
                    {capitalize(plan.verdict)}
                  </Empty>
                }
              />
            </Card>
            {plan.left_alone.length > 0 && (
              <Card flush title="VMs that stay">
                <Table label="VMs that stay" rows={plan.left_alone} columns={STAY_COLUMNS} rowKey={({ vm }) => vm} />
              </Card>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function AcrossDialog({ remotes }: { remotes: string[] }) {
  const { values, field } = useForm({ clusters: remotes, ...NO_MAPPING });
  const { clusters } = values;
  const { mapping, flags } = mappingOf(values);
  const balance = (dry_run: boolean) => call("BalanceRemote", { body: { clusters, mapping, dry_run } });
  const plan = useLoad(JSON.stringify([clusters, mapping]), () => balance(true), ONCE);
  const submit = async () =>
    toast(`Queued ${count((await balance(false)).moves.filter((move) => move.migration).length, "move")}`);
  return (
    <FormDialog
      wide
      title="Balance across clusters"
      action="Move VMs"
      operation="BalanceRemote"
      disabled={!plan.data?.moves.length && "No VM would move"}
      command={clusterctl("balance run", [], { across: [cluster.value?.name, ...clusters].join(), ...flags })}
      onSubmit={submit}
    >
      <ChoicesField
        label="Remotes"
        hint="Only VMs with the tag movable are moved."
        options={remotes}
        {...field("clusters")}
      />
      <CheckField label="Also move VMs whose disks have to be copied" {...field("with_storage")} />
      <Loaded query={plan}>
        {({ moves, clusters }) => (
          <>
            <Properties
              items={Object.fromEntries(
                clusters.map((share) => [
                  share.name,
                  `${percent(share.before_permille / 1000)} of its memory in use, ${percent(share.after_permille / 1000)} afterwards`,
                ]),
              )}
            />
            <RemoteMoves moves={moves} />
          </>
        )}
      </Loaded>
      <Advanced>
        <CheckField label={WITHOUT_BACKUPS} {...field("without_backups")} />
        <MappingFields volumes={field("volumes")} networks={field("networks")} />
      </Advanced>
    </FormDialog>
  );
}
