// The backups of all VMs, including deleted ones, and the backup schedules.
import { href, type PageProps } from "../lib/router";
import { Page, Tabs } from "../ui/layout";
import { AddScheduleButton, Schedules } from "./backups/schedules";
import { AllBackups } from "./backups/table";

const BACKUPS = href("backups");
const SCHEDULES = href("backups", "schedules");

export default function Backups({ path: [tab] }: PageProps) {
  const schedules = tab === "schedules";
  return (
    <Page
      title="Backups"
      description="A backup holds a VM's definition and disks, and outlives the VM."
      actions={<AddScheduleButton />}
    >
      <Tabs
        tabs={[
          ["Backups", BACKUPS],
          ["Schedules", SCHEDULES],
        ]}
        current={schedules ? SCHEDULES : BACKUPS}
      />
      {schedules ? <Schedules /> : <AllBackups />}
    </Page>
  );
}
