// The list of migrations, or one of them.
import { useMemo } from "preact/hooks";
import { type PageProps, queryParameter } from "../lib/router";
import { FilterInput } from "../ui/form";
import { Card, Page } from "../ui/layout";
import { Loaded } from "../ui/states";
import { MigrationPage } from "./migrations/detail";
import { useMigrations } from "./migrations/list";
import { MigrationTable } from "./migrations/table";

export default function Migrations({ path: [id] }: PageProps) {
  return id ? <MigrationPage key={id} id={id} /> : <MigrationList />;
}

function MigrationList() {
  const query = useMigrations(true);
  const [text, setText] = queryParameter("q");
  const rows = useMemo(
    () =>
      (query.data ?? []).filter(({ id, vm, from, to, cause }) => [id, vm, from, to, cause].join(" ").includes(text)),
    [query.data, text],
  );
  return (
    <Page title="Migrations" description="Queued, active and recent moves of VMs between nodes.">
      <Card
        flush
        actions={!!query.data?.length && <FilterInput label="Filter migrations" value={text} onChange={setText} />}
      >
        <Loaded query={query}>{() => <MigrationTable migrations={rows} />}</Loaded>
      </Card>
    </Page>
  );
}
