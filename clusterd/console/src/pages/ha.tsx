// High availability: the failure tolerance, the VMs that need a quorum, what-if questions, and the reports of failovers.
import { ShieldCheck, ShieldOff } from "lucide-preact";
import { call } from "../api/client";
import { useQuery } from "../api/query";
import { cluster } from "../api/state";
import type { Schema } from "../api/types";
import { clusterctl } from "../lib/command";
import { capitalize, count, dateTime, label, list, mebibytes } from "../lib/format";
import { parseTimeout } from "../lib/parse";
import { href } from "../lib/router";
import { Badge, Time } from "../ui/badge";
import { Button } from "../ui/button";
import { confirm } from "../ui/confirm";
import { FormDialog, openDialog } from "../ui/dialog";
import { Advanced, TextField, TimeoutField, useForm } from "../ui/form";
import { Card, Page, Stat } from "../ui/layout";
import { Message } from "../ui/message";
import { Empty, Loaded, Notice } from "../ui/states";
import { Capacity } from "./ha/capacity";
import { QuorumLoss } from "./ha/quorum-loss";
import { Outcomes, WhatIf } from "./ha/what-if";

type Status = Schema<"HaStatusReply">;

const arm = () =>
  confirm({
    title: "Arm failover",
    text: "Nodes that are unreachable will be declared lost, and their VMs will restart elsewhere.",
    action: "Arm",
    operation: "HaArm",
    command: clusterctl("ha arm"),
    run: () => call("HaArm"),
  });

const resume = () =>
  confirm({
    title: "Resume the cluster",
    text: "The VMs that the cluster shutdown stopped will start in their start order.",
    action: "Resume",
    operation: "ClusterResume",
    command: clusterctl("cluster resume"),
    run: () => call("ClusterResume"),
  });

export default function HighAvailability() {
  const query = useQuery("HaStatus", {});
  const action = query.data?.armed ? (
    <Button icon={ShieldOff} operation="HaDisarm" onClick={() => openDialog(<DisarmDialog />)}>
      Disarm failover
    </Button>
  ) : (
    <Button variant="primary" icon={ShieldCheck} operation="HaArm" onClick={arm}>
      Arm failover
    </Button>
  );
  return (
    <Page
      title="High availability"
      description="When a node is lost, its VMs restart on the others."
      actions={query.data && action}
    >
      <Loaded query={query}>
        {(status) => (
          <>
            {typeof cluster.value?.shutdown_vms_left === "number" && (
              <Notice tone="warn" title="The cluster is shut down">
                <Button operation="ClusterResume" onClick={resume}>
                  Resume the cluster
                </Button>
              </Notice>
            )}
            <Tolerance status={status} />
            <QuorumLoss status={status} />
            <WhatIf armed={status.armed} />
            <div class="columns">
              <Failovers failovers={status.failovers} />
              <Capacity />
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Tolerance({ status }: { status: Status }) {
  const { armed, tolerates_one_loss, tolerates_reserve, pending_nodes } = status;
  const reasons = new Set([status.one_loss_why_not, status.reserve_why_not].filter(Boolean));
  const osdReserves = Object.entries(status.osd_reserve_mib).map(([node, mib]) => `${mebibytes(mib)} on ${node}`);
  return (
    <>
      <div class="stats">
        <Stat label="Failover" value={armed ? "Armed" : "Disarmed"} tone={armed ? "ok" : "warn"}>
          {armed ? (
            "VMs of a lost node restart"
          ) : (
            <>
              Arms itself <Time at={status.rearms_at} />
            </>
          )}
        </Stat>
        <Stat
          label="Loss of any one node"
          value={tolerates_one_loss ? "Tolerated" : "Not tolerated"}
          tone={tolerates_one_loss ? "ok" : "warn"}
        >
          {tolerates_one_loss ? "Every VM would restart" : "See the reason below"}
        </Stat>
        <Stat
          label="Failover reserve"
          value={tolerates_reserve ? "Sufficient" : "Insufficient"}
          tone={tolerates_reserve ? "ok" : "warn"}
        >
          For {count(status.admission_nodes, "node")}
          {status.admission_domain && " or a fault domain"}
        </Stat>
        <Stat label="Admission policy" value={label(status.admission_policy)}>
          <a href={href("settings")}>Change in the settings</a>
        </Stat>
      </div>
      {[...reasons].map((reason) => (
        <Notice key={reason} tone="warn">
          {capitalize(reason)}
        </Notice>
      ))}
      {osdReserves.length > 0 && <p class="muted">Memory reserved for Ceph's OSDs: {list(osdReserves)}</p>}
      {pending_nodes.length > 0 && (
        <Notice tone="warn">
          Not {armed ? "armed" : "disarmed"} yet: {list(pending_nodes)}
        </Notice>
      )}
    </>
  );
}

function Failovers({ failovers }: { failovers: Status["failovers"] }) {
  return (
    <Card title="Recent failovers">
      {failovers.length === 0 && (
        <Empty icon={ShieldCheck} title="No failovers">
          A report appears here when a node with VMs is lost or rebooted.
        </Empty>
      )}
      {failovers.map(({ node, at, cause, in_progress, summary, vms }) => (
        <div key={`${node} ${at ?? ""}`}>
          <div class="row">
            <strong>
              {node} was {cause}
            </strong>
            <span class="muted">{dateTime(at)}</span>
            {in_progress && <Badge tone="info">In progress</Badge>}
          </div>
          <p>
            <Message>{capitalize(summary)}</Message>
          </p>
          {vms.length > 0 && (
            <Advanced title={count(vms.length, "VM")}>
              <Outcomes label={`VMs of ${node}`} outcomes={vms} past />
            </Advanced>
          )}
        </div>
      ))}
    </Card>
  );
}

function DisarmDialog() {
  const { values, field } = useForm({ for: "1h", reason: "" });
  const submit = () =>
    call("HaDisarm", { query: { reason: values.reason }, body: { duration_s: parseTimeout(values.for) } });
  return (
    <FormDialog
      title="Disarm failover"
      action="Disarm"
      danger
      operation="HaDisarm"
      command={clusterctl("ha disarm", [], values)}
      onSubmit={submit}
    >
      <p>
        Use this for network maintenance. All VMs keep running without a quorum, even those without a storage lease, and
        the VMs of a failed node do not restart.
      </p>
      <TimeoutField label="Arm again after" required hint="At most one day." {...field("for")} />
      <TextField label="Reason" hint="Optional, for the audit log." {...field("reason")} />
    </FormDialog>
  );
}
