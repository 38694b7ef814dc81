// The volumes, one of them, the storage leases or the trash.
import { Database, Plus } from "lucide-preact";
import { useQuery } from "../api/query";
import { list } from "../lib/format";
import { href, type PageProps } from "../lib/router";
import { ObjectLink, StateBadge } from "../ui/badge";
import { Button } from "../ui/button";
import { openDialog } from "../ui/dialog";
import { Card, Page, Tabs } from "../ui/layout";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { type Volume, VolumeActions } from "./storage/actions";
import { AddVolumeDialog } from "./storage/add";
import { CephHealth } from "./storage/ceph";
import { Fencing, VolumePage } from "./storage/detail";
import { Leases } from "./storage/leases";
import { Trash } from "./storage/trash";
import { Usage } from "./storage/usage";

const COLUMNS: Column<Volume>[] = [
  { title: "Name", value: ({ name }) => name, cell: ({ name }) => <ObjectLink kind="volume" name={name} /> },
  {
    title: "State",
    value: ({ state }) => state,
    cell: (row) => (
      <>
        <StateBadge state={row.state} /> <CephHealth volume={row} />
      </>
    ),
  },
  { title: "Location", kind: "text", cell: ({ url }) => <code>{url}</code> },
  {
    title: "Used",
    width: "22%",
    value: (row) => row.size_bytes - row.free_bytes,
    cell: (row) => <Usage volume={row} />,
  },
  { title: "Fencing", value: ({ fence_class }) => fence_class, cell: (row) => <Fencing volume={row} /> },
  { title: "Leases", kind: "number", value: ({ leases }) => leases },
  { title: "Nodes", value: ({ nodes }) => list(nodes, "All") },
  { title: "Actions", kind: "actions", cell: (volume) => <VolumeActions volume={volume} small /> },
];

export default function Storage({ path: [view, name, tab] }: PageProps) {
  if (view === "volumes" && name) return <VolumePage key={name} name={name} tab={tab} />;
  const [volumes, leases, trash] = [href("storage"), href("storage", "leases"), href("storage", "trash")];
  const current = [leases, trash].find((target) => target === href("storage", view ?? "")) ?? volumes;
  const add = (
    <Button variant="primary" icon={Plus} operation="VolumeAdd" onClick={() => openDialog(<AddVolumeDialog />)}>
      Add volume
    </Button>
  );
  return (
    <Page title="Storage" description="Volumes hold the disks of VMs, images and backups." actions={add}>
      <Tabs
        tabs={[
          ["Volumes", volumes],
          ["Leases", leases],
          ["Trash", trash],
        ]}
        current={current}
      />
      {current === volumes && <Volumes />}
      {current === leases && <Leases />}
      {current === trash && <Trash />}
    </Page>
  );
}

function Volumes() {
  const query = useQuery("VolumeList", {}, { on: ["volume"] });
  const empty = (
    <Empty icon={Database} title="No volumes">
      Add an NFS export, a directory or a block device to store disks and images on it.
    </Empty>
  );
  return (
    <Card flush>
      <Loaded query={query}>
        {({ volumes }) => (
          <Table
            label="Volumes"
            rows={volumes}
            columns={COLUMNS}
            rowKey={({ name }) => name}
            sortBy="Name"
            empty={empty}
          />
        )}
      </Loaded>
    </Card>
  );
}
