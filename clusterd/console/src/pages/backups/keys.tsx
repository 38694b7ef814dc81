// The keys that encrypt backups, and the dialogs that add, select and remove one.
import { Download, KeyRound, Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { list } from "../../lib/format";
import { Time } from "../../ui/badge";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { CodeBlock, FormDialog, openDialog } from "../../ui/dialog";
import { CheckField, SelectField, TextField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { toast } from "../../ui/toast";
import { useVolumes, VolumeField } from "../vm/fields";
import type { Backup } from "./load";

type Key = Schema<"BackupKeyView">;

const KEY_BYTES = 32;
const NO_KEY = "none";

export const useKeys = () => useQuery("BackupKeyList", {}, { on: ["backup-key.", "volume."] });

const keyProblem = (text: string) =>
  text !== "" && !/^[0-9a-f]{64}$/i.test(text.replace(/\s/g, "")) && "Enter the 64 hexadecimal digits of the key file.";

/** Asks for the key of a backup that the cluster cannot decrypt. */
export function KeyField({ backup, ...binding }: { backup: Backup; value: string; onChange: (text: string) => void }) {
  return (
    <TextField
      required
      secret
      label="Backup key"
      hint={`The backup is encrypted with the key that has the ID ${backup.key_id}.`}
      problem={keyProblem(binding.value)}
      {...binding}
    />
  );
}

const COLUMNS: Column<Key>[] = [
  { title: "ID", value: ({ id }) => id, cell: ({ id }) => <code>{id}</code> },
  { title: "Added", value: ({ added_at }) => added_at ?? "", cell: ({ added_at }) => <Time at={added_at} /> },
  {
    title: "Encrypts new backups on",
    kind: "text",
    cell: ({ volumes }) => (volumes.length > 0 ? list(volumes) : <span class="muted">No volume</span>),
  },
  {
    title: "Actions",
    kind: "actions",
    cell: (key) => (
      <Button
        small
        operation="BackupKeyRemove"
        disabled={key.volumes.length > 0 && "A volume uses this key"}
        onClick={() => remove(key)}
      >
        Remove
      </Button>
    ),
  },
];

export function Keys() {
  const query = useKeys();
  const empty = (
    <Empty icon={KeyRound} title="No keys">
      Backups are not encrypted. Add a key to encrypt all new backups on a volume.
    </Empty>
  );
  const select = query.data?.keys.length ? (
    <Button small operation="BackupKeyUse" onClick={() => openDialog(<SelectDialog />)}>
      Select a volume&apos;s key
    </Button>
  ) : undefined;
  return (
    <Card flush actions={select}>
      <Loaded query={query}>
        {({ keys }) => <Table label="Keys" rows={keys} columns={COLUMNS} rowKey={({ id }) => id} empty={empty} />}
      </Loaded>
    </Card>
  );
}

export function AddKeyButton() {
  return (
    <Button variant="primary" icon={Plus} operation="BackupKeyAdd" onClick={() => openDialog(<AddDialog />)}>
      Add key
    </Button>
  );
}

function generate(): string {
  const random = crypto.getRandomValues(new Uint8Array(KEY_BYTES));
  return Array.from(random, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

function download(key: string) {
  const link = document.createElement("a");
  link.href = `data:application/octet-stream,${key}`;
  link.download = "backup.key";
  link.click();
}

const SOURCES = [
  ["new", "Generate a new key"],
  ["existing", "Enter an existing key"],
] as const;

function AddDialog() {
  const volumes = useVolumes();
  const [generated] = useState(generate);
  const { values, field } = useForm({ source: "new", typed: "", volume: "", saved: false });
  const { typed, volume, saved } = values;
  const isNew = values.source === "new";
  const add = async () => {
    const { id } = await call("BackupKeyAdd", { body: { backup_key: isNew ? generated : typed } });
    if (volume) await call("BackupKeyUse", { path: { volume }, body: { id } });
    toast(`Added the key ${id}`);
  };
  return (
    <FormDialog
      title="Add a backup key"
      operation="BackupKeyAdd"
      action="Add"
      disabled={isNew && !saved && "Save the key first"}
      command={clusterctl("backup key add", ["backup.key"], { volume })}
      onSubmit={add}
    >
      <SelectField<string> label="Source" options={SOURCES} {...field("source")} />
      {isNew ? (
        <>
          <Notice
            tone="warn"
            action={
              <Button small icon={Download} onClick={() => download(generated)}>
                Download
              </Button>
            }
          >
            The key cannot be shown again. If the cluster is lost, only your copy opens the backups.
          </Notice>
          <CodeBlock label="Backup key" text={generated} />
          <CheckField label="I have saved the key outside the cluster" {...field("saved")} />
        </>
      ) : (
        <TextField required secret label="Backup key" problem={keyProblem(typed)} {...field("typed")} />
      )}
      <VolumeField label="Encrypt new backups on" volumes={volumes} unset="No volume" {...field("volume")} />
    </FormDialog>
  );
}

function SelectDialog() {
  const volumes = useVolumes();
  const keys = useKeys().data?.keys ?? [];
  const { values, field } = useForm({ volume: "", id: "" });
  const volume = values.volume || volumes.first;
  const id = values.id || (keys.find((key) => key.volumes.includes(volume))?.id ?? NO_KEY);
  return (
    <FormDialog
      title="Select a volume's key"
      operation="BackupKeyUse"
      action="Save"
      command={clusterctl("backup key use", [id], { volume: volume || "VOLUME" })}
      onSubmit={() => call("BackupKeyUse", { path: { volume }, body: { id } })}
    >
      <VolumeField label="Volume" volumes={volumes} {...field("volume")} value={volume} />
      <SelectField<string>
        label="Key"
        hint="After a change, the next backup of each VM is full. Existing backups keep their keys."
        options={[[NO_KEY, "Do not encrypt"], ...keys.map((key) => key.id)]}
        {...field("id")}
        value={id}
      />
    </FormDialog>
  );
}

const remove = ({ id }: Key) =>
  confirm({
    title: `Remove the key ${id}`,
    text: "The backups that it has encrypted stay. They can then be restored only with your copy of the key.",
    action: "Remove",
    danger: true,
    operation: "BackupKeyRemove",
    command: clusterctl("backup key remove", [id]),
    run: () => call("BackupKeyRemove", { path: { id } }),
    done: `Removed the key ${id}`,
  });
