// The deleted disks and images that can still be restored, and the dialogs that restore or purge them.
import { File as FileIcon, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { bytes, count, dateTime, duration, label } from "../../lib/format";
import { href, navigate } from "../../lib/router";
import { ObjectLink, Time } from "../../ui/badge";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { SelectField } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Menu, MenuItem } from "../../ui/menu";
import { Empty, Loaded } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { bringBack } from "../backups/replaced";
import { NameField } from "../vm/fields";
import { TrashRetention } from "./trash-retention";

type File = Schema<"TrashedFile">;

const COLUMNS: Column<File>[] = [
  { title: "Owner", value: ({ vm }) => vm },
  { title: "File", width: "20%", value: ({ path }) => path, cell: ({ path }) => <code>{path}</code> },
  { title: "Volume", value: ({ volume }) => volume, cell: ({ volume }) => <ObjectLink kind="volume" name={volume} /> },
  { title: "Size", kind: "number", value: (file) => file.size_bytes, cell: (file) => bytes(file.size_bytes) },
  { title: "Reason", value: ({ reason }) => (reason === "vm-deleted" ? "VM deleted" : label(reason)) },
  { title: "Deleted", value: ({ deletion }) => deletion, cell: ({ deleted_at }) => <Time at={deleted_at} /> },
  { title: "Expires in", value: (file) => file.expires_in_s, cell: (file) => duration(file.expires_in_s * 1000) },
  { title: "Actions", kind: "actions", width: "170px", cell: (file) => <Actions file={file} /> },
];

export function Trash() {
  const query = useQuery("TrashList", {}, { on: ["trash.", "vm.", "image."] });
  const files = query.data?.files ?? [];
  const empty = (
    <Button
      small
      icon={Trash2}
      operation="TrashEmpty"
      disabled={files.length === 0 && "The trash is empty"}
      onClick={() => openDialog(<EmptyDialog files={files} />)}
    >
      Empty trash
    </Button>
  );
  return (
    <Card flush title="Deleted files" description={<TrashRetention />} actions={empty}>
      <Loaded query={query}>
        {() => (
          <Table
            label="Trash"
            rows={files}
            columns={COLUMNS}
            rowKey={({ volume, path }) => `${volume}:${path}`}
            sortBy="Deleted"
            descending
            empty={<Empty icon={Trash2} title="The trash is empty" />}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Actions({ file }: { file: File }) {
  return (
    <>
      {file.reason === "vm-deleted" && (
        <Button small operation="TrashRestore" onClick={() => openDialog(<RestoreDialog file={file} />)}>
          Restore VM
        </Button>
      )}
      {file.reason === "disk-replaced" && (
        <Button small operation="TrashRestore" onClick={() => bringBack(file)}>
          Bring back
        </Button>
      )}
      {file.reason === "image-deleted" && (
        <Button small operation="TrashRestore" onClick={() => restoreImage(file)}>
          Restore image
        </Button>
      )}
      <Menu small label={`Actions for ${file.path}`}>
        {file.reason !== "image-deleted" && file.reason !== "snapshot" && (
          <MenuItem icon={FileIcon} operation="TrashRestore" onClick={() => retain(file)}>
            Retain only this file
          </MenuItem>
        )}
        <MenuItem danger icon={Trash2} operation="TrashEmpty" onClick={() => purge(file)}>
          Delete permanently
        </MenuItem>
      </Menu>
    </>
  );
}

function RestoreDialog({ file: { vm, deletion, deleted_at } }: { file: File }) {
  const [name, setName] = useState(vm);
  const new_name = name === vm ? "" : name;
  const restore = async () => {
    await call("TrashRestore", { body: { vm, deletion, new_name } });
    navigate(href("vms", name));
  };
  return (
    <FormDialog
      title={`Restore ${vm}`}
      operation="TrashRestore"
      action="Restore VM"
      command={clusterctl("volume trash restore", [], { vm, deletion, "new-name": new_name })}
      onSubmit={restore}
    >
      <p>
        This recreates the VM that was deleted on {dateTime(deleted_at)}, with its disks, snapshots and rules. It stays
        stopped.
      </p>
      <NameField label="Name" value={name} onChange={setName} />
    </FormDialog>
  );
}

function restoreImage({ vm: name, volume, path }: File) {
  confirm({
    title: `Restore ${name}`,
    text: "The file becomes an image again. If another image has its name, it gets a suffix.",
    action: "Restore image",
    operation: "TrashRestore",
    command: clusterctl("volume trash restore", [volume, path]),
    run: () => call("TrashRestore", { body: { volume, path } }),
    done: `Restored the image ${name}`,
  });
}

/** A VM can be restored only with all its disks. */
const effectOnVm = ({ vm, reason }: File) =>
  reason === "vm-deleted" || reason === "disk-replaced"
    ? ` ${vm} can then no longer be restored with this set of disks.`
    : reason === "snapshot"
      ? ` ${vm} then returns without its snapshots.`
      : "";

function retain(file: File) {
  const { volume, path, vm, reason } = file;
  const undo = ` Until then, ${clusterctl("volume trash restore", [], { vm })} can still restore the VM.`;
  const effect = reason === "vm-deleted" ? undo : effectOnVm(file);
  confirm({
    title: `Retain ${path}`,
    text: `The file leaves the trash, so that Add disk and Create VM can attach it.${effect}`,
    action: "Retain file",
    operation: "TrashRestore",
    command: clusterctl("volume trash restore", [volume, path]),
    run: () => call("TrashRestore", { body: { volume, path } }),
    done: `Retained ${path} on ${volume}`,
  });
}

function purge(file: File) {
  const { volume, path, deletion } = file;
  confirm({
    title: `Delete ${path}`,
    text: `The file is deleted permanently.${effectOnVm(file)}`,
    action: "Delete permanently",
    danger: true,
    operation: "TrashEmpty",
    command: clusterctl("volume trash empty", [volume, path]),
    run: () => call("TrashEmpty", { body: { volume, path, through: deletion } }),
  });
}

function EmptyDialog({ files }: { files: File[] }) {
  const [volume, setVolume] = useState("");
  const selected = files.filter((file) => file.volume === volume);
  const size = bytes(selected.reduce((sum, file) => sum + file.size_bytes, 0));
  // Files that arrive while the dialog is open were not confirmed.
  const through = selected.at(-1)?.deletion;
  return (
    <FormDialog
      danger
      title="Empty a volume's trash"
      operation="TrashEmpty"
      action="Delete permanently"
      warning={volume && `This permanently deletes ${count(selected.length, "file")} (${size}).`}
      command={clusterctl("volume trash empty", [volume || "VOLUME"])}
      onSubmit={() => call("TrashEmpty", { body: { volume, through } })}
    >
      <SelectField
        required
        label="Volume"
        options={[["", "Choose…"], ...new Set(files.map((file) => file.volume))]}
        value={volume}
        onChange={setVolume}
      />
    </FormDialog>
  );
}
