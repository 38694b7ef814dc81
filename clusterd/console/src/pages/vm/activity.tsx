// A VM's recent migrations and events.
import { useQuery } from "../../api/query";
import { href } from "../../lib/router";
import { Card } from "../../ui/layout";
import { Loaded } from "../../ui/states";
import { EventFeed } from "../events/feed";
import { MigrationTable } from "../migrations/table";
import type { Vm } from "./model";

const EVENTS_SHOWN = 25;

export function Activity({ vm }: { vm: Vm }) {
  const object = `vm/${vm.name}`;
  const query = useQuery("MigrationList", { query: { vm: vm.name, all: true } }, { on: [object] });
  return (
    <>
      <Card flush title="Migrations">
        <Loaded query={query}>{({ migrations }) => <MigrationTable migrations={migrations} />}</Loaded>
      </Card>
      <Card flush title="Events" actions={<a href={`${href("events")}?object=${object}`}>All events</a>}>
        <EventFeed object={object} limit={EVENTS_SHOWN} />
      </Card>
    </>
  );
}
