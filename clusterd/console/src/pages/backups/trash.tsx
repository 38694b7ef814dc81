// The deleted and pruned backups that can still be restored.
import { Trash2 } from "lucide-preact";
import { call } from "../../api/client";
import { clusterctl } from "../../lib/command";
import { bytes, dateTime, duration } from "../../lib/format";
import { ObjectLink } from "../../ui/badge";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { Card } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { followOperation } from "../vm/follow";
import { type Backup, useBackups } from "./load";
import { Failures } from "./table";

const COLUMNS: Column<Backup>[] = [
  { title: "Backup", value: ({ name }) => name, cell: ({ name }) => <strong>{name}</strong> },
  { title: "Volume", cell: ({ volume }) => <ObjectLink kind="volume" name={volume} /> },
  { title: "Deleted", cell: ({ trashed }) => trashed && dateTime(trashed.deleted_at) },
  { title: "Expires in", cell: ({ trashed }) => trashed && duration(trashed.expires_in_s * 1000) },
  { title: "Size", kind: "number", value: (it) => it.file_bytes, cell: (it) => bytes(it.file_bytes) },
  {
    title: "Actions",
    kind: "actions",
    cell: (backup) => (
      <>
        <Button small operation="VmBackupUndelete" onClick={() => openDialog(<UndeleteDialog backup={backup} />)}>
          Restore
        </Button>
        <Button small operation="VmBackupPurge" onClick={() => openDialog(<PurgeDialog backup={backup} />)}>
          Delete
        </Button>
      </>
    ),
  },
];

export function TrashedBackups() {
  const query = useBackups("", true);
  const empty = (
    <Empty icon={Trash2} title="No backups in the trash">
      Deleted and pruned backups stay here for the period of the cluster's trash.
    </Empty>
  );
  return (
    <>
      <Failures query={query} />
      <Card flush>
        <Loaded query={query}>
          {({ backups }) => (
            <Table
              label="Backups in the trash"
              rows={backups.filter(({ trashed }) => trashed)}
              columns={COLUMNS}
              rowKey={({ volume, name }) => `${volume}/${name}`}
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}

function UndeleteDialog({ backup: { name, volume, schedule } }: { backup: Backup }) {
  const request = { path: { backup: name }, body: { volume } };
  return (
    <FormDialog
      title={`Restore ${name} from the trash`}
      operation="VmBackupUndelete"
      action="Restore"
      warning={schedule && `Schedule ${schedule} removes it again, unless its retention keeps it.`}
      command={clusterctl("backup trash restore", [name], { volume })}
      onSubmit={async () => followOperation(`Restoring ${name}`, await call("VmBackupUndelete", request))}
    >
      <p>The backup returns to the list of backups. No VM changes.</p>
    </FormDialog>
  );
}

function PurgeDialog({ backup: { name, volume } }: { backup: Backup }) {
  const request = { path: { volume }, body: { backups: [name] } };
  return (
    <FormDialog
      danger
      title={`Permanently delete ${name}`}
      operation="VmBackupPurge"
      action="Delete"
      command={clusterctl("backup trash empty", [name], { volume })}
      onSubmit={async () => followOperation(`Deletion of ${name}`, await call("VmBackupPurge", request))}
    >
      <p>The backup cannot be restored afterwards. Files that other backups are based on remain.</p>
    </FormDialog>
  );
}
