// One node: its load, drain, VMs, links and events.
import { Monitor } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { isNodeLoadKnown, knownNode } from "../../api/known";
import { useQuery } from "../../api/query";
import { useVms, type VmSummary } from "../../api/vms";
import { capitalize, count, duration, list, mebibytes, NONE, pairs, percent } from "../../lib/format";
import { href } from "../../lib/router";
import { Meter, ObjectLink, StateBadge, Tags, VmStateBadge } from "../../ui/badge";
import { Card, Page, Properties, Stat, Tabs } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { EventFeed } from "../events/feed";
import { Servers } from "../storage/servers";
import { type Node, NodeActions } from "./actions";
import { Checks } from "./checks";
import { Connections } from "./connections";
import { DrainStatus } from "./drain-status";
import { Links } from "./links";
import { NodeLoad } from "./load";

export function NodePage({ name, tab }: { name: string; tab: string | undefined }) {
  const query = useQuery("NodeGet", { path: { node: name } });
  const node = query.data && knownNode(query.data);
  const [summary, load, checks] = [href("nodes", name), href("nodes", name, "load"), href("nodes", name, "checks")];
  const connections = href("nodes", name, "connections");
  const current = [load, connections, checks].find((target) => target === href("nodes", name, tab ?? "")) ?? summary;
  return (
    <Page
      title={name}
      parent={["Nodes", href("nodes")]}
      badge={node && <StateBadge state={node.state} />}
      actions={node && <NodeActions node={node} />}
    >
      <Loaded query={query}>
        {(node) => (
          <>
            <Tabs
              tabs={[
                ["Summary", summary],
                ["Load", load],
                ["Network and storage", connections],
                ["Checks", checks],
              ]}
              current={current}
            />
            {current === summary && <Summary node={knownNode(node)} />}
            {current === load && <NodeLoad node={name} />}
            {current === connections && <Connections node={name} />}
            {current === checks && <Checks node={name} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ node }: { node: Node }) {
  const { name, note, serves, memory_committed_mib, memory_mib } = node;
  return (
    <>
      {node.state === "lost" && <LostNotice name={name} />}
      {node.state === "isolated" && <IsolatedNotice name={name} />}
      {note && node.state !== "unknown" && <Notice tone="info">{capitalize(note)}</Notice>}
      {serves.length > 0 && (
        <Notice tone="warn">
          These VMs still fetch memory from {name}, and fail if it does: {list(serves)}
        </Notice>
      )}
      <DrainStatus node={node} />
      <div class="stats">
        <Stat label="Virtual machines" value={node.vms}>
          {node.migrations_in} arriving, {node.migrations_out} leaving
        </Stat>
        <Stat label="CPU demand of VMs" value={isNodeLoadKnown(node) ? percent(node.cpu_load) : "Unknown"}>
          {isNodeLoadKnown(node) ? (
            <Meter label="CPU demand" value={node.cpu_load} max={1} text="" />
          ) : (
            "No current report"
          )}
        </Stat>
        <Stat
          label="Memory assigned"
          value={
            <>
              {mebibytes(memory_committed_mib)} <small>of {mebibytes(memory_mib)}</small>
            </>
          }
        >
          <Meter label="Memory assigned" value={memory_committed_mib} max={memory_mib} />
        </Stat>
        <Stat label="vCPUs assigned" value={node.vcpus_committed}>
          on {count(node.cpus, "CPU")}
        </Stat>
      </div>
      <div class="columns">
        <div class="stack">
          <NodeVms node={name} />
          <Links node={name} links={node.links} />
          <Card title="Details">
            <Properties
              items={{
                Address: node.address,
                Role: node.leader ? `${node.role}, leader` : node.role,
                Labels: <Tags tags={pairs(node.labels)} />,
                Serves: node.storage.length > 0 && <Servers servers={node.storage} by="volume" />,
                CPU: node.cpu_model,
                Version: node.version,
                QEMU: node.qemu || "Not available",
                "Memory overcommit": node.memory_limit_mib > memory_mib && `Up to ${mebibytes(node.memory_limit_mib)}`,
                "Huge pages":
                  node.huge_pages
                    .map(
                      (pool) =>
                        `${mebibytes(pool.committed_mib)} of ${mebibytes(pool.total_mib)} assigned (${mebibytes(pool.page_mib)} pages)`,
                    )
                    .join(", ") || undefined,
                "Lease margin":
                  node.lease_slack_ms < 0 || !isNodeLoadKnown(node) ? NONE : duration(node.lease_slack_ms),
              }}
            />
          </Card>
        </div>
        <Card
          flush
          title="Recent events"
          actions={<a href={`${href("events")}?object=node/${encodeURIComponent(name)}`}>All events</a>}
        >
          <EventFeed object={`node/${name}`} />
        </Card>
      </div>
    </>
  );
}

function LostNotice({ name }: { name: string }) {
  return (
    <Notice tone="bad" title={`${name} stopped responding, and its lease expired`}>
      <p>
        Its VMs restart on other nodes if they can. <a href={href("ha")}>High availability</a> reports what happened to
        each.
      </p>
      <p>
        Check the host's power, network and <code>clusterd</code> service; the node rejoins by itself. If it cannot be
        repaired, power it off, and then choose Confirm power-off and Remove from the menu above.
      </p>
    </Notice>
  );
}

function IsolatedNotice({ name }: { name: string }) {
  return (
    <Notice tone="warn" title={`${name} is cut off from the cluster, but alive on shared storage`}>
      <p>
        Its VMs with a storage lease keep running, unless their isolation response restarts them on other nodes. The
        cluster cannot reach their consoles or migrate them.
      </p>
      <p>
        Check the host's cluster networks; the node rejoins by itself. To restart a VM on another node now, force it to
        stop, and then start it again.
      </p>
    </Notice>
  );
}

const VM_COLUMNS: Column<VmSummary>[] = [
  { title: "Name", value: ({ name }) => name, cell: ({ name }) => <ObjectLink kind="vm" name={name} /> },
  { title: "State", value: ({ state }) => state, cell: (vm) => <VmStateBadge {...vm} /> },
  { title: "vCPUs", kind: "number", value: ({ vcpus }) => vcpus },
  {
    title: "Memory",
    kind: "number",
    value: ({ memory_mib }) => memory_mib,
    cell: ({ memory_mib }) => mebibytes(memory_mib),
  },
];

function NodeVms({ node }: { node: string }) {
  const query = useVms();
  const rows = useMemo(() => (query.data ?? []).filter((vm) => vm.node === node), [query.data, node]);
  return (
    <Card flush title="Virtual machines">
      <Loaded query={query}>
        {() => (
          <Table
            label={`VMs on ${node}`}
            rows={rows}
            columns={VM_COLUMNS}
            rowKey={({ name }) => name}
            sortBy="Name"
            empty={<Empty icon={Monitor} title="No VMs on this node" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
