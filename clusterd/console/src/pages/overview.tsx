// The first page: the cluster's health and capacity, a map of its nodes and VMs, and recent events.
import { isSilent } from "../api/known";
import { useQuery } from "../api/query";
import { cluster, reachable } from "../api/state";
import type { Schema } from "../api/types";
import { count, label, mebibytes, number } from "../lib/format";
import { href } from "../lib/router";
import { Meter, Time } from "../ui/badge";
import { Card, Page, Stat } from "../ui/layout";
import { Loading, Notice } from "../ui/states";
import { EventFeed } from "./events/feed";
import { ClusterMap } from "./overview/map";
import "./overview/overview.css";
import { Volumes } from "./overview/storage";
import { UnrestrictedTeams } from "./teams/unrestricted";

/** Further alerts are folded, so that the map stays in view. */
const ALERTS_SHOWN = 3;

type Status = Schema<"ClusterStatusReply">;

export default function Overview() {
  const status = cluster.value;
  return (
    <Page title="Overview">
      {status ? (
        <>
          <Figures status={status} />
          {/* Without a quorum, the other alerts are outdated, and promise restarts that cannot happen. */}
          <Alerts alerts={status.alerts.filter(({ kind }) => status.quorum || kind === "no-quorum")} />
          <UnrestrictedTeams />
          <div class="overview">
            <div class="stack">
              <ClusterMap />
              <Volumes />
            </div>
            <Card flush title="Recent events" actions={<a href={href("events")}>All events</a>}>
              <EventFeed limit={10} />
            </Card>
          </div>
        </>
      ) : (
        <Loading />
      )}
    </Page>
  );
}

/** The totals in the cluster status include lost and isolated nodes. */
function useCapacity() {
  const nodes = useQuery("NodeList", {}).data?.nodes.filter((node) => node.role !== "witness" && !isSilent(node));
  if (!nodes) return undefined;
  const sum = (key: "memory_committed_mib" | "memory_mib" | "vcpus_committed" | "cpus") =>
    nodes.reduce((total, node) => total + node[key], 0);
  return {
    memory_committed_mib: sum("memory_committed_mib"),
    memory_mib: sum("memory_mib"),
    vcpus_committed: sum("vcpus_committed"),
    cpus: sum("cpus"),
  };
}

function Figures({ status }: { status: Status }) {
  const { quorum, tolerates_one_loss } = status;
  const { memory_committed_mib, memory_mib, vcpus_committed, cpus } = useCapacity() ?? status;
  const uncovered = status.vms_without_backup ?? 0;
  const tolerates = quorum && tolerates_one_loss;
  // The last reply of a node that has gone says nothing about the cluster's health now.
  const unknown = !reachable.value && { value: "Unknown", tone: "neutral" as const };
  return (
    <div class="stats">
      <Stat label="Quorum" value={quorum ? "Established" : "Lost"} tone={quorum ? "ok" : "bad"} {...unknown}>
        {quorum
          ? `${status.nodes_up} of ${count(status.nodes_all, "node")} up, leader ${status.leader}`
          : `Needs ${Math.floor(status.voters.length / 2) + 1} of ${count(status.voters.length, "voter")}`}
      </Stat>
      <Stat
        label="Failure tolerance"
        value={tolerates ? "Protected" : "At risk"}
        tone={tolerates ? "ok" : "warn"}
        {...unknown}
      >
        {tolerates ? (
          "Any one node can fail"
        ) : (
          <a href={href("ha")} title={status.tolerates_why_not}>
            See why
          </a>
        )}
      </Stat>
      <Stat
        label="Virtual machines"
        value={
          quorum ? (
            <>
              {number(status.vms_running)} <small>of {number(status.vms_all)} running</small>
            </>
          ) : (
            <>
              {number(status.vms_all)} <small>in total</small>
            </>
          )
        }
      >
        {quorum ? `${status.migrations_active} migrating, ${status.migrations_queued} queued` : "States unknown"}
      </Stat>
      <Stat label="Not backed up" value={count(uncovered, "VM")} tone={uncovered > 0 ? "warn" : "ok"} {...unknown}>
        <a href={href("backups", "schedules")}>In 8 days, to another volume</a>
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
      <Stat
        label="vCPUs assigned"
        value={
          <>
            {number(vcpus_committed)} <small>on {count(cpus, "CPU")}</small>
          </>
        }
      >
        {(vcpus_committed / (cpus || 1)).toFixed(1)} vCPUs per CPU
      </Stat>
    </div>
  );
}

function Alerts({ alerts }: { alerts: Status["alerts"] }) {
  if (alerts.length === 0) return null;
  const notices = alerts.map(({ kind, text, since_at }) => (
    <Notice
      key={kind + text}
      tone="warn"
      action={
        since_at && (
          <small class="alert-time">
            <Time at={since_at} />
          </small>
        )
      }
    >
      <strong class="toned">{label(kind)}:</strong> {text}
    </Notice>
  ));
  return (
    <section class="alerts" aria-label="Alerts">
      {notices.slice(0, ALERTS_SHOWN)}
      {alerts.length > ALERTS_SHOWN && (
        <details class="advanced">
          <summary>{count(alerts.length - ALERTS_SHOWN, "more alert")}</summary>
          <div class="alerts">{notices.slice(ALERTS_SHOWN)}</div>
        </details>
      )}
    </section>
  );
}
