// The table of backups, for the whole cluster and for one VM.
import { Archive, FolderOpen, Lock, Scissors, SearchX, ShieldCheck, Trash2 } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useVms } from "../../api/vms";
import { bytes, capitalize, dateTime } from "../../lib/format";
import { queryParameter } from "../../lib/router";
import { Badge, ObjectLink } from "../../ui/badge";
import { Button } from "../../ui/button";
import { openDialog } from "../../ui/dialog";
import { FilterInput } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Menu, MenuItem } from "../../ui/menu";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import type { Vm } from "../vm/model";
import { BackupDialog, DeleteDialog, PruneDialog, RestoreDialog, VerifyDialog } from "./dialogs";
import { FilesDialog } from "./files";
import { type Backup, useBackups } from "./load";
import { ReplacedDisks } from "./replaced";
import { Verifications } from "./verification";
import { OpenBackups, useOpenBackups, useSchedulesOf, VmSchedules } from "./vm-status";

export function AllBackups() {
  const query = useBackups();
  const vms = useVms();
  const [search, setSearch] = queryParameter("q");
  const existing = new Set(vms.data?.map(({ name }) => name));
  const vmColumn: Column<Backup> = {
    title: "VM",
    value: ({ vm }) => vm,
    cell: ({ vm }) =>
      existing.has(vm) ? (
        <ObjectLink kind="vm" name={vm} />
      ) : (
        <span class="row">
          {vm} {vms.complete && <Badge>Deleted</Badge>}
        </span>
      ),
  };
  const word = search.trim().toLowerCase();
  const matches = ({ name, volume, schedule }: Backup) => [name, volume, schedule].some((text) => text.includes(word));
  const any = Boolean(query.data?.backups.length);
  return (
    <>
      <Failures query={query} />
      <Card
        flush
        actions={any ? <FilterInput label="Search backups" value={search} onChange={setSearch} /> : undefined}
      >
        <Loaded query={query}>
          {({ backups }) => (
            <BackupTable backups={backups.filter(matches)} columns={[vmColumn, ...columns((vm) => existing.has(vm))]}>
              {any ? (
                <Empty icon={SearchX} title="No backup matches" />
              ) : (
                <Empty icon={Archive} title="No backups yet">
                  Back a VM up from its page, or add a schedule that covers VMs by name or by tag.
                </Empty>
              )}
            </BackupTable>
          )}
        </Loaded>
      </Card>
    </>
  );
}

export function VmBackups({ vm }: { vm: Vm }) {
  const query = useBackups(vm.name);
  const open = useOpenBackups(vm.name);
  const schedules = useSchedulesOf(vm.name);
  const backUp = (
    <Button small icon={Archive} operation="VmBackupCreate" onClick={() => openDialog(<BackupDialog vm={vm} />)}>
      Back up now
    </Button>
  );
  return (
    <>
      <Failures query={query} />
      <Verifications vm={vm.name} schedules={schedules} />
      <OpenBackups backups={open} />
      <Card flush title="Backups" actions={backUp}>
        <Loaded query={query}>
          {({ backups }) => (
            <BackupTable backups={backups} columns={columns(() => true)}>
              <Empty icon={Archive} title={open.length > 0 ? "No completed backups" : "No backups"}>
                The VM keeps running during a backup. The first one is full, and later ones are incremental.
              </Empty>
            </BackupTable>
          )}
        </Loaded>
      </Card>
      <VmSchedules schedules={schedules} />
      <ReplacedDisks vm={vm} />
    </>
  );
}

export function Failures({ query }: { query: ReturnType<typeof useBackups> }) {
  return (
    <>
      {query.data?.failures.map(({ volume, error }) => (
        <Notice key={volume} tone="warn" title={`Backups on ${volume} are not shown`}>
          {capitalize(error.message)}
        </Notice>
      ))}
    </>
  );
}

function BackupTable(props: { backups: Backup[]; columns: Column<Backup>[]; children: ComponentChildren }) {
  return (
    <Table
      label="Backups"
      rows={props.backups}
      columns={props.columns}
      rowKey={({ volume, name }) => `${volume}/${name}`}
      sortBy="Taken"
      descending
      empty={props.children}
    />
  );
}

function columns(exists: (vm: string) => boolean): Column<Backup>[] {
  return [
    {
      title: "Taken",
      width: "220px",
      value: ({ taken_at }) => taken_at ?? "",
      cell: ({ taken_at }) => dateTime(taken_at),
    },
    {
      title: "Type",
      width: "140px",
      value: ({ full }) => (full ? "Full" : "Incremental"),
      cell: ({ full, key_id }) => (
        <span class="row">
          {full ? "Full" : "Incremental"}
          {key_id && (
            <span class="row muted" role="img" aria-label="Encrypted" title={`Encrypted with the key ${key_id}`}>
              <Lock size={14} />
            </span>
          )}
        </span>
      ),
    },
    {
      title: "Consistency",
      kind: "text",
      cell: ({ problem, quiesced, excluded_disks }) => {
        const excluded = excluded_disks.map((disk) => `, without disk ${disk}`).join("");
        if (!problem) return (quiesced ? "File systems frozen" : "Crash-consistent") + excluded;
        return (
          <span title={problem}>
            <Badge tone="bad">Damaged</Badge> {problem}
          </span>
        );
      },
    },
    {
      title: "Volume",
      value: ({ volume }) => volume,
      cell: ({ volume }) => <ObjectLink kind="volume" name={volume} />,
    },
    {
      title: "Schedule",
      value: ({ schedule }) => schedule,
      cell: ({ schedule }) => schedule || <span class="muted">Manual</span>,
    },
    { title: "Size", width: "100px", kind: "number", value: (it) => it.file_bytes, cell: (it) => bytes(it.file_bytes) },
    {
      title: "Actions",
      width: "136px",
      kind: "actions",
      cell: (backup) => (
        <>
          <Button
            small
            operation="VmRestore"
            onClick={() => openDialog(<RestoreDialog backup={backup} exists={exists(backup.vm)} />)}
          >
            Restore
          </Button>
          <Menu small label={`Actions for ${backup.name}`}>
            <MenuItem
              icon={FolderOpen}
              operation="BackupFilesOpen"
              onClick={() => openDialog(<FilesDialog backup={backup} />)}
            >
              Browse files
            </MenuItem>
            <MenuItem
              icon={ShieldCheck}
              operation="VmBackupVerify"
              onClick={() => openDialog(<VerifyDialog backup={backup} />)}
            >
              Verify
            </MenuItem>
            <MenuItem
              icon={Scissors}
              operation="VmBackupPrune"
              onClick={() => openDialog(<PruneDialog backup={backup} />)}
            >
              Prune old backups
            </MenuItem>
            <MenuItem
              danger
              icon={Trash2}
              operation="VmBackupDelete"
              onClick={() => openDialog(<DeleteDialog backup={backup} />)}
            >
              Delete
            </MenuItem>
          </Menu>
        </>
      ),
    },
  ];
}
