// The backups of all VMs, including deleted ones, the backup schedules and the keys.
import { href, type PageProps } from "../lib/router";
import { Page, Tabs } from "../ui/layout";
import { AddKeyButton, Keys } from "./backups/keys";
import { AddScheduleButton, Schedules } from "./backups/schedules";
import { AddSnapshotScheduleButton, SnapshotSchedules } from "./backups/snapshot-schedules";
import { AllBackups } from "./backups/table";
import { TrashedBackups } from "./backups/trash";

const BACKUPS = href("backups");
const SCHEDULES = href("backups", "schedules");
const TRASH = href("backups", "trash");
const KEYS = href("backups", "keys");
const SNAPSHOTS = href("backups", "snapshot-schedules");

export default function Backups({ path: [tab] }: PageProps) {
  const current = [SCHEDULES, SNAPSHOTS, KEYS, TRASH].find((it) => it === href("backups", tab ?? "")) ?? BACKUPS;
  const add = current === SNAPSHOTS ? <AddSnapshotScheduleButton /> : <AddScheduleButton />;
  return (
    <Page
      title="Backups"
      description="A backup holds a VM's definition and disks, and outlives the VM."
      actions={current === KEYS ? <AddKeyButton /> : add}
    >
      <Tabs
        tabs={[
          ["Backups", BACKUPS],
          ["Schedules", SCHEDULES],
          ["Snapshot schedules", SNAPSHOTS],
          ["Keys", KEYS],
          ["Trash", TRASH],
        ]}
        current={current}
      />
      {current === BACKUPS && <AllBackups />}
      {current === SCHEDULES && <Schedules />}
      {current === SNAPSHOTS && <SnapshotSchedules />}
      {current === KEYS && <Keys />}
      {current === TRASH && <TrashedBackups />}
    </Page>
  );
}
