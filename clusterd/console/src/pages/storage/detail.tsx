// One volume and its files.
import { File as FileIcon } from "lucide-preact";
import { allPages, call } from "../../api/client";
import { useLoad, useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { bytes, duration, label, list } from "../../lib/format";
import { href } from "../../lib/router";
import { Badge, ObjectLink, StateBadge, type Tone } from "../../ui/badge";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { useForm } from "../../ui/form";
import { Card, Page, Properties, Tabs } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { type Volume, VolumeActions } from "./actions";
import { CephCard } from "./ceph";
import { VolumeLoad } from "./load";
import { Servers } from "./servers";
import { PurgeField, TrashRetention } from "./trash-retention";
import { Usage } from "./usage";

/** Listing files reads the storage server's directory, so it is done less often than other reloads. */
const FILES_EVERY_MS = 30_000;

const FENCING: Record<string, [Tone, string] | undefined> = {
  "gid-token": ["ok", "By the server"],
  "smb-session": ["ok", "By the server"],
  "rbd-blocklist": ["ok", "By Ceph"],
  "scsi-pr": ["ok", "By the array"],
  time: ["info", "By timeout"],
  none: ["warn", "None"],
};

export function Fencing({ volume: { fence_class } }: { volume: Volume }) {
  const [tone, text] = FENCING[fence_class] ?? ["neutral", fence_class];
  return <Badge tone={tone}>{text}</Badge>;
}

export function VolumePage({ name, tab }: { name: string; tab: string | undefined }) {
  const query = useQuery("VolumeGet", { path: { volume: name } }, { on: ["volume"] });
  const volume = query.data;
  const [summary, load] = [href("storage", "volumes", name), href("storage", "volumes", name, "load")];
  return (
    <Page
      title={name}
      parent={["Storage", href("storage")]}
      badge={volume && <StateBadge state={volume.state} />}
      actions={volume && <VolumeActions volume={volume} />}
    >
      <Tabs
        tabs={[
          ["Summary", summary],
          ["Load", load],
        ]}
        current={tab === "load" ? load : summary}
      />
      <Loaded query={query}>
        {(volume) =>
          tab === "load" ? (
            <VolumeLoad volume={name} />
          ) : (
            <>
              {volume.redirected.map(({ node, through }) => (
                <Notice key={node} tone="warn">
                  {node} has lost its storage path, and reaches this volume through {through}.
                </Notice>
              ))}
              <div class="columns">
                <Card title="Details">
                  <Properties
                    items={{
                      Location: <code>{volume.url}</code>,
                      Used: <Usage volume={volume} />,
                      Trash: volume.trash_bytes > 0 && `Up to ${bytes(volume.trash_bytes)} reclaimable`,
                      Nodes: list(volume.nodes, "All"),
                      "Served by": volume.served_by.length > 0 && <Servers servers={volume.served_by} by="node" />,
                      TLS: volume.url.startsWith("nfs:") && (volume.tls ? "Required" : "Off"),
                      [volume.borrowed ? "Owned by" : "Shared with"]:
                        volume.shared_with.length > 0 && list(volume.shared_with),
                    }}
                  />
                </Card>
                <Card title="Fencing">
                  <Properties
                    items={{
                      Method: <Fencing volume={volume} />,
                      "Settle time": duration(volume.settle_ms),
                      Leases: volume.leases,
                      Report: volume.report !== "" && <pre>{volume.report}</pre>,
                    }}
                  />
                </Card>
              </div>
              <CephCard volume={volume} />
              {!volume.url.startsWith("dev:") && <Files volume={name} />}
            </>
          )
        }
      </Loaded>
    </Page>
  );
}

type File = Schema<"VolumeFile">;

const FILE_STATES: Partial<Record<File["state"], string>> = {
  unknown: "Orphaned",
  kept: "Retained",
  trashed: "In the trash",
};

function retain(volume: string, path: string) {
  confirm({
    title: `Retain ${path}`,
    text: "The file is kept. Add disk and Create VM can then attach it. An image's file becomes an image again.",
    action: "Retain file",
    operation: "VolumeFileLeave",
    command: clusterctl("volume retain", [volume, path]),
    run: () => call("VolumeFileLeave", { path: { volume }, body: { path, keep: true } }),
  });
}

function DeleteDialog({ volume, path }: { volume: string; path: string }) {
  const { values, field } = useForm({ purge: false });
  return (
    <FormDialog
      danger
      title={`Delete ${path}`}
      operation="VolumeFileLeave"
      action="Delete file"
      command={clusterctl("volume delete-file", [volume, path], values)}
      onSubmit={() => call("VolumeFileLeave", { path: { volume }, body: { path, keep: false, ...values } })}
    >
      <p>{values.purge ? "The file cannot be restored." : <TrashRetention files="files" />}</p>
      <PurgeField {...field("purge")} />
    </FormDialog>
  );
}

function Files({ volume }: { volume: string }) {
  const load = (signal: AbortSignal) =>
    allPages(async (page_token) => {
      const page = await call("VolumeFiles", { path: { volume }, query: { page_token }, signal });
      return [page.files, page.next_page];
    });
  const query = useLoad(volume, load, { on: ["volume/"], everyMs: FILES_EVERY_MS });
  const columns: Column<File>[] = [
    { title: "File", width: "36%", value: ({ path }) => path, cell: ({ path }) => <code>{path}</code> },
    {
      title: "Use",
      value: ({ state }) => state,
      cell: ({ state }) => (
        <Badge tone={state === "unknown" ? "warn" : "neutral"}>{FILE_STATES[state] ?? label(state)}</Badge>
      ),
    },
    {
      title: "Owner",
      value: ({ vm }) => vm,
      cell: ({ vm, state }) => <ObjectLink kind={state === "disk" ? "vm" : ""} name={vm} />,
    },
    {
      title: "Size",
      kind: "number",
      value: ({ size_bytes }) => size_bytes,
      cell: ({ size_bytes }) => bytes(size_bytes),
    },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ path, state }) => (
        <>
          {state === "trashed" && <a href={href("storage", "trash")}>Open the trash</a>}
          {state === "unknown" && (
            <Button small operation="VolumeFileLeave" onClick={() => retain(volume, path)}>
              Retain
            </Button>
          )}
          {(state === "unknown" || state === "kept") && (
            <Button
              small
              operation="VolumeFileLeave"
              onClick={() => openDialog(<DeleteDialog volume={volume} path={path} />)}
            >
              Delete
            </Button>
          )}
        </>
      ),
    },
  ];
  return (
    <Card flush title="Files">
      <Loaded query={query}>
        {(files) => (
          <Table
            label="Files"
            rows={files}
            columns={columns}
            rowKey={({ path }) => path}
            sortBy="File"
            empty={<Empty icon={FileIcon} title="No files on this volume" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
