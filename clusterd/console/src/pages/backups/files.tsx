// Browses the file systems in a backup, and downloads single files.
import { Download, File, Folder, HardDrive, Link } from "lucide-preact";
import { useState } from "preact/hooks";
import { allPages, ApiError, call, send, url } from "../../api/client";
import { ONCE, useLoad } from "../../api/query";
import type { Schema } from "../../api/types";
import { bytes, dateTime, NONE } from "../../lib/format";
import { Button } from "../../ui/button";
import { Dialog } from "../../ui/dialog";
import { FilterInput } from "../../ui/form";
import { Empty, ErrorNotice, Loaded, Loading, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { KeyField } from "./keys";
import type { Backup } from "./load";

type Session = Schema<"BackupFilesSession">;
type FileSystem = Schema<"GuestFileSystem">;
type Entry = Schema<"BackupFileEntry">;
type Open = (signal?: AbortSignal) => Promise<Session>;

/** The server waits before it answers that the session is not ready. Unlike `call`, this reloads no other data. */
async function openSession(backup: Backup, backup_key: string, signal?: AbortSignal): Promise<Session> {
  const address = url("BackupFilesOpen", { path: { backup: backup.name } });
  const body = JSON.stringify({ from: backup.volume, backup_key });
  const request = { method: "POST", headers: { "Content-Type": "application/json" }, body, signal };
  for (;;) {
    const session = (await send(address, request)) as Session;
    if (session.ready) return session;
  }
}

export function FilesDialog({ backup }: { backup: Backup }) {
  const [typedKey, setTypedKey] = useState("");
  const [key, setKey] = useState("");
  const open: Open = (signal) => openSession(backup, key, signal);
  const { data, error, reload } = useLoad(`key ${key}`, open, ONCE);
  const needsKey = error instanceof ApiError && error.code === "E-KEY";
  return (
    <Dialog wide title={`Files of ${backup.vm}, ${dateTime(backup.taken_at)}`}>
      {data && <Browser backup={backup.name} first={data} open={open} />}
      {!data && !error && (
        <>
          <Notice tone="info">Starting the temporary VM that reads this backup. This can take a minute.</Notice>
          <Loading />
        </>
      )}
      {error && (
        <>
          <ErrorNotice error={error} />
          {needsKey && <KeyField backup={backup} value={typedKey} onChange={setTypedKey} />}
          <div>
            <Button onClick={() => (typedKey === key ? reload() : setKey(typedKey))}>
              {needsKey ? "Open" : "Try again"}
            </Button>
          </div>
        </>
      )}
    </Dialog>
  );
}

function Browser({ backup, first, open }: { backup: string; first: Session; open: Open }) {
  const [session, setSession] = useState(first.session);
  // The file system's device, followed by the directories. It is empty in the list of file systems.
  const [place, setPlace] = useState<string[]>([]);
  const [search, setSearch] = useState("");
  const go = (next: string[]) => {
    setPlace(next);
    setSearch("");
  };
  const [file_system, ...directories] = place;
  const pathOf = (...names: string[]) => `/${[...directories, ...names].join("/")}`;

  const list = (session: string, signal: AbortSignal) =>
    allPages(async (page_token) => {
      const query = { session, file_system, path: pathOf(), page_token };
      const reply = await call("BackupFilesList", { path: { backup }, query, signal });
      return [reply.entries, reply.next_page];
    });
  const reopen = async (signal?: AbortSignal) => {
    const { session } = await open(signal);
    setSession(session);
    return session;
  };
  const entries = useLoad(
    place.length > 0 ? JSON.stringify(place) : null,
    (signal) =>
      list(session, signal).catch(async (error: unknown) => {
        if (error instanceof ApiError && error.code === "E-STALE") return list(await reopen(signal), signal);
        throw error;
      }),
    ONCE,
  );
  const download = async (name: string) => {
    const link = document.createElement("a");
    const query = { session: await reopen(), file_system, path: pathOf(name) };
    link.href = url("BackupFilesRead", { path: { backup }, query });
    link.download = name;
    link.click();
  };

  if (place.length === 0) {
    return (
      <Table
        label="File systems"
        rows={first.file_systems}
        columns={fileSystemColumns(({ device }) => go([device]))}
        rowKey={({ device }) => device}
        empty={<Empty icon={HardDrive} title="The disks have no file system" />}
      />
    );
  }
  const word = search.trim().toLowerCase();
  return (
    <>
      <nav class="row" aria-label="Path">
        {["File systems", ...place].map((name, depth) => (
          <span key={depth} class="row">
            {depth > 0 && <span class="muted">›</span>}
            <Button small variant="ghost" onClick={() => go(place.slice(0, depth))}>
              {name}
            </Button>
          </span>
        ))}
      </nav>
      <FilterInput label="Search this directory" value={search} onChange={setSearch} />
      <Loaded query={entries}>
        {(all) => (
          <Table
            label="Files"
            rows={all.filter(({ name }) => name.toLowerCase().includes(word))}
            columns={entryColumns((name) => go([...place, name]), download)}
            rowKey={({ name }) => name}
            sortBy="Name"
            empty={<Empty icon={Folder} title={word ? "No file matches" : "This directory is empty"} />}
          />
        )}
      </Loaded>
    </>
  );
}

function fileSystemColumns(enter: (fileSystem: FileSystem) => void): Column<FileSystem>[] {
  return [
    {
      title: "File system",
      cell: (it) => (
        <Button small variant="ghost" icon={HardDrive} onClick={() => enter(it)}>
          {it.device}
        </Button>
      ),
    },
    { title: "Label", cell: ({ label }) => <span>{label || NONE}</span> },
    { title: "Format", cell: ({ format }) => format },
    { title: "Size", kind: "number", cell: ({ size_bytes }) => bytes(size_bytes) },
  ];
}

function entryColumns(enter: (name: string) => void, download: (name: string) => Promise<void>): Column<Entry>[] {
  return [
    {
      title: "Name",
      value: ({ kind, name }) => `${kind === "directory" ? "a" : "b"} ${name}`,
      cell: ({ kind, name }) =>
        kind === "directory" ? (
          <Button small variant="ghost" icon={Folder} onClick={() => enter(name)}>
            {name}
          </Button>
        ) : (
          <span class="row file-name" title={name}>
            {kind === "link" ? <Link aria-label="Symbolic link" /> : <File />} {name}
          </span>
        ),
    },
    {
      title: "Size",
      width: "100px",
      kind: "number",
      value: ({ size_bytes }) => size_bytes,
      cell: ({ kind, size_bytes }) => (kind === "file" ? bytes(size_bytes) : NONE),
    },
    {
      title: "Modified",
      width: "210px",
      value: ({ modified_at }) => modified_at ?? "",
      cell: ({ kind, modified_at }) => (kind === "unreadable" ? "Unreadable" : dateTime(modified_at)),
    },
    {
      title: "Actions",
      width: "64px",
      kind: "actions",
      cell: ({ kind, name }) =>
        kind === "file" && <Button small icon={Download} label={`Download ${name}`} onClick={() => download(name)} />,
    },
  ];
}
