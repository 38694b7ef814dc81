// A map of the nodes and their VMs, with the migrations in flight.
import { ArrowRight, Monitor, Server } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { isNodeLoadKnown, knownNode } from "../../api/known";
import { useQuery } from "../../api/query";
import { quorumLost, reachable } from "../../api/state";
import type { Schema } from "../../api/types";
import { useVms, type VmSummary } from "../../api/vms";
import { count, number } from "../../lib/format";
import { href } from "../../lib/router";
import { FROZEN, Meter, StateBadge, toneOf } from "../../ui/badge";
import { Card } from "../../ui/layout";
import { Empty, ErrorNotice, Loaded } from "../../ui/states";
import { useMigrations } from "../migrations/list";
import { type Migration, MigrationPath, MigrationProgress } from "../migrations/table";

/** Up to this many VMs on a node are shown by name. More are shown as squares. */
const NAMED_MAX = 24;
/** The whole map has at most this many squares, however many VMs there are, so that it renders quickly. */
const SQUARES_MAX = 1500;
const SQUARES_PER_NODE_MAX = 150;
const MIGRATIONS_SHOWN = 6;

const LEGEND = { ok: "Running", info: "In transition", warn: "Paused or waiting", bad: "Failed", neutral: "Stopped" };
/** If not all VMs fit, those that need attention come first. */
const URGENCY = { bad: 0, warn: 1, info: 2, ok: 3, neutral: 4 };

const tooltip = (name: string, state: string) => `${name}: ${state}${state === "frozen" ? `. ${FROZEN}` : ""}`;

function groupByNode(vms: readonly VmSummary[]) {
  const groups = new Map<string, VmSummary[]>();
  for (const vm of vms) {
    const group = groups.get(vm.node);
    if (group) group.push(vm);
    else groups.set(vm.node, [vm]);
  }
  return groups;
}

export function ClusterMap() {
  const nodes = useQuery("NodeList", {});
  const vms = useVms();
  const migrations = useMigrations(false).data ?? [];
  const groups = useMemo(() => groupByNode(vms.data ?? []), [vms.data]);
  const active = migrations.filter(({ state }) => state === "active");
  const unplaced = groups.get("") ?? [];
  const squares = Math.min(SQUARES_PER_NODE_MAX, Math.floor(SQUARES_MAX / (groups.size || 1)));

  const legend = Object.entries(LEGEND).map(([tone, text]) => (
    <small key={tone} class={`legend ${tone}`}>
      {tone === "neutral" && (quorumLost.value || !reachable.value) ? "Stopped or unknown" : text}
    </small>
  ));
  return (
    <>
      <Card title="Cluster map" actions={legend}>
        {vms.error && !vms.data && <ErrorNotice error={vms.error} />}
        <Loaded query={nodes}>
          {({ nodes }) => (
            <div class="map">
              {nodes.map((node) => (
                <NodeTile
                  key={node.name}
                  node={knownNode(node)}
                  vms={groups.get(node.name) ?? []}
                  migrations={active}
                  squares={squares}
                />
              ))}
            </div>
          )}
        </Loaded>
        {unplaced.length > 0 && (
          <div class="map-unplaced" role="group" aria-label="VMs without a node">
            <small>Without a node</small>
            <VmTiles vms={unplaced} squares={squares} all={href("vms")} />
          </div>
        )}
        {vms.data?.length === 0 && (
          <Empty
            icon={Monitor}
            title="No virtual machines yet"
            action={
              <a class="button" href={href("vms")}>
                Go to virtual machines
              </a>
            }
          >
            Upload a disk image or an ISO, and create a VM from it.
          </Empty>
        )}
      </Card>
      {migrations.length > 0 && (
        <InFlight migrations={[...active, ...migrations.filter((one) => !active.includes(one))]} />
      )}
    </>
  );
}

interface NodeTileProps {
  node: Schema<"NodeView">;
  vms: VmSummary[];
  migrations: Migration[];
  squares: number;
}

function NodeTile({ node, vms, migrations, squares }: NodeTileProps) {
  const { name, state, role } = node;
  const arriving = migrations.filter(({ to, remote, in_place }) => to === name && !remote && !in_place);
  return (
    <div class={`map-node ${toneOf(state)}`} role="group" aria-label={`Node ${name}`}>
      <div class="map-title">
        <Server />
        <a href={href("nodes", name)}>{name}</a>
        {(node.leader || role === "witness") && <span class="tag">{node.leader ? "leader" : role}</span>}
        <StateBadge state={state} />
      </div>
      {role !== "witness" && (
        <div class="map-load">
          <small>CPU</small>
          {isNodeLoadKnown(node) ? (
            <Meter label={`CPU demand of ${name}`} value={node.cpu_load} max={1} />
          ) : (
            <small>Unknown</small>
          )}
          <small>Memory</small>
          <Meter label={`Memory assigned on ${name}`} value={node.memory_committed_mib} max={node.memory_mib} />
        </div>
      )}
      {vms.length + arriving.length === 0 && <small>{node.vms > 0 ? count(node.vms, "VM") : "No VMs"}</small>}
      <VmTiles
        vms={vms}
        arriving={arriving}
        squares={squares}
        all={`${href("vms")}?node=${encodeURIComponent(name)}`}
      />
    </div>
  );
}

function VmTiles({
  vms,
  arriving = [],
  squares,
  all,
}: {
  vms: VmSummary[];
  arriving?: Migration[];
  squares: number;
  all: string;
}) {
  const shown = useMemo(
    () =>
      vms.length <= NAMED_MAX
        ? vms.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }))
        : vms.toSorted((a, b) => URGENCY[toneOf(a.state)] - URGENCY[toneOf(b.state)]).slice(0, squares),
    [vms, squares],
  );

  if (vms.length + arriving.length === 0) return null;
  if (vms.length > NAMED_MAX) {
    // Squares are a shortcut for the mouse. The link below them leads to the same VMs.
    return (
      <>
        <div class="map-squares" aria-hidden="true">
          {shown.map(({ name, state }) => (
            <a key={name} class={toneOf(state)} href={href("vms", name)} title={tooltip(name, state)} tabIndex={-1} />
          ))}
        </div>
        <a class="map-all" href={all}>
          {shown.length < vms.length ? `${number(shown.length)} of ` : "All "}
          {count(vms.length, "VM")}
        </a>
      </>
    );
  }
  return (
    <div class="map-vms">
      {shown.map(({ name, state }) => (
        <a key={name} class={`map-vm ${toneOf(state)}`} href={href("vms", name)} title={tooltip(name, state)}>
          <span>{name}</span>
        </a>
      ))}
      {arriving.map(({ id, vm, from }) => (
        <a
          key={id}
          class="map-vm arriving info"
          href={href("migrations", id)}
          aria-label={`${vm}, arriving from ${from}`}
        >
          <ArrowRight />
          <span>{vm}</span>
        </a>
      ))}
    </div>
  );
}

function InFlight({ migrations }: { migrations: Migration[] }) {
  const link = (
    <a href={href("migrations")}>
      {migrations.length > MIGRATIONS_SHOWN ? `All ${number(migrations.length)}` : "All"} migrations
    </a>
  );
  return (
    <Card title="Migrations in flight" actions={link}>
      <ul class="gauges">
        {migrations.slice(0, MIGRATIONS_SHOWN).map((migration) => (
          <li key={migration.id}>
            <a href={href("migrations", migration.id)}>{migration.vm}</a>
            <MigrationPath migration={migration} />
            <MigrationProgress migration={migration} />
          </li>
        ))}
      </ul>
    </Card>
  );
}
