// The networks, VLANs and volumes that each team may use.
import { Boxes, Pencil, Plus, Trash2 } from "lucide-preact";
import { call } from "../api/client";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { clusterctl, shellQuote } from "../lib/command";
import { Button } from "../ui/button";
import { confirm } from "../ui/confirm";
import { FormDialog, openDialog } from "../ui/dialog";
import { ChoicesField, TextField, useForm } from "../ui/form";
import { Card, Page } from "../ui/layout";
import { Menu, MenuItem } from "../ui/menu";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { toast } from "../ui/toast";
import { UnrestrictedTeams } from "./teams/unrestricted";
import { useNetworks, useVolumes } from "./vm/fields";

type Team = Schema<"TeamView">;

function list(title: string, key: "networks" | "vlans" | "volumes") {
  const cell = ({ lists, unrestricted }: Team) => {
    const text = [lists?.[key] ?? ""].flat().join(", ");
    return text || <span class="muted">{unrestricted ? "Any" : "None"}</span>;
  };
  return { title, cell };
}

const COLUMNS: Column<Team>[] = [
  { title: "Tag", value: ({ tag }) => tag, cell: ({ tag }) => <strong>{tag}</strong> },
  list("Networks", "networks"),
  list("VLANs", "vlans"),
  list("Volumes", "volumes"),
  { title: "Actions", kind: "actions", cell: (team) => <Actions team={team} /> },
];

export default function Teams() {
  const query = useQuery("TeamList", {});
  const taken = query.data?.teams.filter(({ lists }) => lists).map(({ tag }) => tag);
  const add = (
    <Button variant="primary" icon={Plus} operation="TeamSet" onClick={() => openDialog(<TeamDialog taken={taken} />)}>
      Add team
    </Button>
  );
  const empty = (
    <Empty icon={Boxes} title="No teams">
      A team is a tag. Users who are limited to it see only its VMs.
    </Empty>
  );
  return (
    <Page title="Teams" description="What the users who are limited to a tag can give its VMs." actions={add}>
      <UnrestrictedTeams />
      <Card flush>
        <Loaded query={query}>
          {({ teams }) => (
            <Table label="Teams" rows={teams} columns={COLUMNS} rowKey={({ tag }) => tag} sortBy="Tag" empty={empty} />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

const remove = ({ tag }: Team) =>
  confirm({
    title: `Remove the lists of ${tag}`,
    text: "The team can then use no further network or volume. If Restrict teams is off, it can use any.",
    action: "Remove",
    danger: true,
    operation: "TeamDelete",
    command: clusterctl("team remove", [tag]),
    run: () => call("TeamDelete", { path: { tag } }),
    done: `Removed the lists of ${tag}`,
  });

function Actions({ team }: { team: Team }) {
  return (
    <Menu small label={`Actions for ${team.tag}`}>
      <MenuItem icon={Pencil} operation="TeamSet" onClick={() => openDialog(<TeamDialog old={team} />)}>
        Edit
      </MenuItem>
      {team.lists && (
        <MenuItem danger icon={Trash2} operation="TeamDelete" onClick={() => remove(team)}>
          Remove
        </MenuItem>
      )}
    </Menu>
  );
}

function TeamDialog({ old, taken = [] }: { old?: Team; taken?: string[] }) {
  const networkNames = useNetworks() ?? [];
  const volumeNames = useVolumes().all?.map(({ name }) => name) ?? [];
  const { values, field } = useForm({
    tag: old?.tag ?? "",
    networks: old?.lists?.networks ?? [],
    vlans: old?.lists?.vlans ?? "",
    volumes: old?.lists?.volumes ?? [],
  });
  const { networks, vlans, volumes } = values;
  const tag = values.tag.trim();
  const submit = async () => {
    await call("TeamSet", { path: { tag }, body: { networks, vlans, volumes } });
    toast(`Saved team ${tag}`);
  };
  // An omitted option would keep its list, so empty ones are written too.
  const lists = Object.entries({ network: networks.join(), vlan: vlans, volume: volumes.join() });
  const options = lists.map(([name, value]) => `--${name} ${shellQuote(value)}`);
  return (
    <FormDialog
      title={old ? `Edit team ${old.tag}` : "Add team"}
      action="Save"
      operation="TeamSet"
      command={[clusterctl("team set", [tag || "TAG"]), ...options].join(" ")}
      onSubmit={submit}
    >
      {!old && (
        <TextField label="Tag" required problem={taken.includes(tag) && "This team exists."} {...field("tag")} />
      )}
      <ChoicesField label="Networks" options={networkNames} {...field("networks")} />
      <TextField
        label="VLANs"
        placeholder="10,20-29"
        hint="Optional. On a network without a VLAN, each NIC must then select one of these."
        {...field("vlans")}
      />
      <ChoicesField label="Volumes" hint="For disks and backups." options={volumeNames} {...field("volumes")} />
      <p class="muted">Existing VMs keep their networks and volumes.</p>
    </FormDialog>
  );
}
