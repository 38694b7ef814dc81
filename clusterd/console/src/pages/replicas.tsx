// The VMs that are replicated to or from a paired cluster.
import {
  ArrowLeftRight,
  CopyCheck,
  FlaskConical,
  LifeBuoy,
  Pencil,
  Plus,
  ShieldCheck,
  Trash2,
  Undo2,
} from "lucide-preact";
import { useQuery } from "../api/query";
import { capitalize, duration, label } from "../lib/format";
import { Badge, Meter, ObjectLink, StateBadge, Time } from "../ui/badge";
import { Button } from "../ui/button";
import { openDialog } from "../ui/dialog";
import { Card, Page } from "../ui/layout";
import { Menu, MenuItem } from "../ui/menu";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { cancelSwitch, FailoverDialog, remove, type Replica, switchOver, TestDialog, verify } from "./replicas/actions";
import { CreateDialog, EditDialog } from "./replicas/settings";

const COLUMNS: Column<Replica>[] = [
  { title: "VM", value: ({ vm }) => vm, cell: ({ vm }) => <ObjectLink kind="vm" name={vm} /> },
  { title: "Role here", value: ({ role }) => role, cell: ({ role }) => label(role) },
  { title: "Remote", value: ({ remote }) => remote, cell: ({ remote }) => remote },
  { title: "State", value: ({ state }) => state, cell: (replica) => <State replica={replica} /> },
  {
    title: "Age of newest point",
    kind: "number",
    value: ({ newest_point_age_s: age }) => age ?? Infinity,
    cell: ({ newest_point_age_s: age }) => (age === null ? <span class="muted">No point</span> : duration(age * 1000)),
  },
  { title: "Verified", value: ({ verified_at }) => verified_at ?? "", cell: (it) => <Verified replica={it} /> },
  { title: "Points here", kind: "number", value: ({ points }) => points.length, cell: ({ points }) => points.length },
  { title: "Actions", kind: "actions", cell: (replica) => <Actions replica={replica} /> },
];

export default function Replicas() {
  const query = useQuery("ReplicaList", {});
  const add = (
    <Button variant="primary" icon={Plus} operation="ReplicaCreate" onClick={() => openDialog(<CreateDialog />)}>
      Replicate VMs
    </Button>
  );
  const empty = (
    <Empty icon={CopyCheck} title="No replicas">
      A replica is a stopped copy of a VM in a paired cluster, which can start there after a disaster.
    </Empty>
  );
  return (
    <Page title="Replicas" description="VMs that have a copy in another cluster, and copies kept here." actions={add}>
      <Card flush>
        <Loaded query={query}>
          {({ replicas }) => (
            <Table
              label="Replicas"
              rows={replicas}
              columns={COLUMNS}
              rowKey={({ vm }) => vm}
              sortBy="VM"
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

function State({ replica: { vm, state, problem, done_permille } }: { replica: Replica }) {
  return (
    <>
      <StateBadge state={state} />
      {state === "copying" && <Meter progress label={`Copy of ${vm}`} value={done_permille} max={1000} />}
      {problem && <p class="muted">{capitalize(problem)}</p>}
    </>
  );
}

function Verified({ replica: { verified_at, verifying, mismatch_at } }: { replica: Replica }) {
  return (
    <span class="row">
      {verified_at ? <Time at={verified_at} /> : <span class="muted">Never</span>}
      {verifying && <Badge tone="info">In progress</Badge>}
      {mismatch_at && <Badge tone="warn">Mismatch</Badge>}
    </span>
  );
}

function Actions({ replica }: { replica: Replica }) {
  const { vm, role, state, points } = replica;
  const noPoint = points.length === 0 && "There is no recovery point yet";
  return (
    <Menu small label={`Actions for ${vm}`}>
      <MenuItem icon={Pencil} operation="ReplicaSet" onClick={() => openDialog(<EditDialog replica={replica} />)}>
        Edit
      </MenuItem>
      <MenuItem icon={ShieldCheck} operation="ReplicaVerify" onClick={() => verify(replica)}>
        Verify
      </MenuItem>
      {role === "replica" && (
        <>
          <MenuItem
            icon={FlaskConical}
            operation="ReplicaTest"
            disabled={noPoint}
            onClick={() => openDialog(<TestDialog replica={replica} />)}
          >
            Test
          </MenuItem>
          <MenuItem
            danger
            icon={LifeBuoy}
            operation="ReplicaFailover"
            disabled={noPoint}
            onClick={() => openDialog(<FailoverDialog replica={replica} />)}
          >
            Fail over
          </MenuItem>
        </>
      )}
      {role === "primary" && state !== "switching" && (
        <MenuItem icon={ArrowLeftRight} operation="ReplicaSwitch" onClick={() => switchOver(replica)}>
          Switch
        </MenuItem>
      )}
      {role === "primary" && state === "switching" && (
        <MenuItem icon={Undo2} operation="ReplicaSwitch" onClick={() => cancelSwitch(replica)}>
          Cancel switch
        </MenuItem>
      )}
      <MenuItem danger icon={Trash2} operation="ReplicaDelete" onClick={() => remove(replica)}>
        End replication
      </MenuItem>
    </Menu>
  );
}
