// Shows and edits the role and tags of each group of a directory or an OIDC provider.
import { Plus, X } from "lucide-preact";
import { ROLES } from "../../api/roles";
import type { Schema } from "../../api/types";
import { label } from "../../lib/format";
import { parseList } from "../../lib/parse";
import { Tags } from "../../ui/badge";
import { Button } from "../../ui/button";
import { type Binding, SelectField, TextField } from "../../ui/form";
import { Card } from "../../ui/layout";
import { type Column, Table } from "../../ui/table";
import "./groups.css";

type Group = Schema<"GroupAccess">;

/** A group as the form holds it. */
export interface GroupRow {
  key: string;
  group: string;
  role: string;
  tags: string;
}

const RULE = "Only members of these groups can sign in. A member of several gets the highest role.";

const NEW_GROUP: Group = { group: "", role: "viewer", tags: [] };

const toRow = (group: Group): GroupRow => ({ ...group, key: crypto.randomUUID(), tags: group.tags.join(", ") });

export const toRows = (groups: Group[] = [NEW_GROUP]) => groups.map(toRow);

export const fromRows = (rows: GroupRow[]): Group[] =>
  rows.map(({ group, role, tags }) => ({ group: group.trim(), role, tags: parseList(tags) }));

const COLUMNS: Column<Group>[] = [
  { title: "Group", kind: "text", cell: ({ group }) => <strong>{group}</strong> },
  { title: "Role", cell: ({ role }) => label(role) },
  { title: "Limited to tags", cell: ({ tags }) => <Tags tags={tags} /> },
];

export function GroupsCard({ groups }: { groups: Group[] }) {
  return (
    <Card flush title="Groups" description={RULE}>
      <Table label="Groups" rows={groups} columns={COLUMNS} rowKey={(group) => groups.indexOf(group)} />
    </Card>
  );
}

export function GroupsField({ value: rows, onChange }: Binding<GroupRow[]>) {
  const bind = (row: GroupRow, part: keyof GroupRow): Binding<string> => ({
    value: row[part],
    onChange: (value) => onChange(rows.map((other) => (other === row ? { ...row, [part]: value } : other))),
  });
  return (
    <div class="group-rows">
      <div>
        <h3>Groups</h3>
        <small>{RULE}</small>
      </div>
      {rows.map((row, index) => (
        <div key={row.key} class="group-row" role="group" aria-label={`Group ${index + 1}`}>
          <TextField label="Group" required {...bind(row, "group")} />
          <SelectField label="Role" options={ROLES} {...bind(row, "role")} />
          <TextField label="Limit to tags" placeholder="All VMs" {...bind(row, "tags")} />
          <Button
            variant="ghost"
            icon={X}
            label={`Remove group ${index + 1}`}
            disabled={rows.length === 1 && "At least one group is needed"}
            onClick={() => onChange(rows.filter((other) => other !== row))}
          />
        </div>
      ))}
      <div>
        <Button small icon={Plus} onClick={() => onChange([...rows, toRow(NEW_GROUP)])}>
          Add group
        </Button>
      </div>
    </div>
  );
}
