// The storage leases: which node may write to each disk.
import { KeySquare } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { allPages, call } from "../../api/client";
import { useLoad } from "../../api/query";
import type { Schema } from "../../api/types";
import { bytes } from "../../lib/format";
import { queryParameter } from "../../lib/router";
import { ObjectLink, StateBadge } from "../../ui/badge";
import { FilterInput } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

const COLUMNS: Column<Schema<"LeaseView">>[] = [
  { title: "VM", value: ({ vm }) => vm, cell: ({ vm }) => <ObjectLink kind="vm" name={vm} /> },
  // A held lease is healthy, unlike a held VM.
  {
    title: "State",
    value: ({ state }) => state,
    cell: ({ state }) => <StateBadge state={state} tone={state === "held" ? "ok" : undefined} />,
  },
  { title: "Holder", value: ({ holder }) => holder, cell: ({ holder }) => <ObjectLink kind="node" name={holder} /> },
  { title: "Volume", value: ({ volume }) => volume, cell: ({ volume }) => <ObjectLink kind="volume" name={volume} /> },
  { title: "File", width: "28%", value: ({ path }) => path, cell: ({ path }) => <code>{path}</code> },
  { title: "Size", kind: "number", value: ({ size_bytes }) => size_bytes, cell: ({ size_bytes }) => bytes(size_bytes) },
  { title: "Fencing token", kind: "number", value: ({ token }) => token },
];

const load = (signal: AbortSignal) =>
  allPages(async (page_token) => {
    const page = await call("LeaseList", { query: { page_token }, signal });
    return [page.leases, page.next_page];
  });

export function Leases() {
  const query = useLoad("leases", load, { on: ["vm/"], everyMs: 15_000 });
  const [text, setText] = queryParameter("q");
  const rows = useMemo(
    () =>
      (query.data ?? []).filter(({ vm, holder, volume, path }) => [vm, holder, volume, path].join(" ").includes(text)),
    [query.data, text],
  );
  const empty = (
    <Empty icon={KeySquare} title="No leases">
      Each disk has a lease, which lets exactly one node write to it.
    </Empty>
  );
  return (
    <Card flush actions={!!query.data?.length && <FilterInput label="Filter leases" value={text} onChange={setText} />}>
      <Loaded query={query}>
        {() => (
          <Table
            label="Leases"
            rows={rows}
            columns={COLUMNS}
            rowKey={({ volume, path }) => `${volume}:${path}`}
            sortBy="VM"
            empty={empty}
          />
        )}
      </Loaded>
    </Card>
  );
}
