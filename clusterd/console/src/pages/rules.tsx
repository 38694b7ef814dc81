// The placement rules.
import { Pencil, Plus, Trash2, Waypoints } from "lucide-preact";
import { useState } from "preact/hooks";
import { call } from "../api/client";
import { useNodeNames } from "../api/names";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { clusterctl, withCleared } from "../lib/command";
import { list, pairs } from "../lib/format";
import { parseList, parsePairs } from "../lib/parse";
import { StateBadge, Tags } from "../ui/badge";
import { Button } from "../ui/button";
import { confirm } from "../ui/confirm";
import { FormDialog, openDialog } from "../ui/dialog";
import { CheckField, ChoicesField, FieldRow, PairsField, SelectField, TextField, useForm } from "../ui/form";
import { Card, Page } from "../ui/layout";
import { Menu, MenuItem } from "../ui/menu";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";

type Rule = Schema<"Rule">;

const KINDS: [Rule["kind"], string][] = [
  ["anti-affinity", "Keep apart"],
  ["affinity", "Keep together"],
  ["possible-owners", "Only on these nodes"],
  ["preferred-owners", "Prefer these nodes"],
];

const kindText = ({ kind, by_domain }: Rule) =>
  `${KINDS.find(([word]) => word === kind)?.[1] ?? kind}${by_domain ? ", by fault domain" : ""}`;

const COLUMNS: Column<Rule>[] = [
  { title: "Name", value: ({ name }) => name, cell: ({ name }) => <strong>{name}</strong> },
  { title: "Type", value: kindText },
  {
    title: "VMs",
    kind: "text",
    cell: ({ vms, tags }) => <Tags tags={[...vms, ...tags.map((tag) => `tag: ${tag}`)]} />,
  },
  { title: "Nodes", cell: ({ nodes, labels }) => <Tags tags={[...nodes, ...pairs(labels)]} /> },
  { title: "Strength", value: ({ soft }) => (soft ? "Preference" : "Requirement") },
  {
    title: "State",
    kind: "text",
    value: ({ violations }) => violations.length,
    cell: ({ violations }) =>
      violations.length === 0 ? (
        <StateBadge state="satisfied" tone="ok" />
      ) : (
        <>
          <StateBadge state="violated" tone="warn" /> {list(violations)}
        </>
      ),
  },
  { title: "Actions", kind: "actions", cell: (rule) => <Actions rule={rule} /> },
];

export default function Rules() {
  const query = useQuery("RuleList", {});
  const rules = query.data?.rules ?? [];
  const add = (
    <Button
      variant="primary"
      icon={Plus}
      operation="RuleSet"
      onClick={() => openDialog(<RuleDialog taken={rules.map(({ name }) => name)} />)}
    >
      Add rule
    </Button>
  );
  const empty = (
    <Empty icon={Waypoints} title="No rules">
      A rule keeps VMs apart, keeps them together, or ties them to some nodes.
    </Empty>
  );
  return (
    <Page
      title="Rules"
      description="Starts, drains, failovers and the load balancer follow these placement rules."
      actions={add}
    >
      <Card flush>
        <Loaded query={query}>
          {() => (
            <Table
              label="Rules"
              rows={rules}
              columns={COLUMNS}
              rowKey={({ name }) => name}
              sortBy="Name"
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

function Actions({ rule }: { rule: Rule }) {
  const { name } = rule;
  const remove = () =>
    confirm({
      title: `Remove ${name}`,
      text: "Its VMs stay where they are.",
      action: "Remove rule",
      danger: true,
      operation: "RuleDelete",
      command: clusterctl("rule remove", [name]),
      run: () => call("RuleDelete", { path: { rule: name } }),
    });
  return (
    <Menu small label={`Actions for ${name}`}>
      <MenuItem icon={Pencil} operation="RuleSet" onClick={() => openDialog(<RuleDialog rule={rule} />)}>
        Edit
      </MenuItem>
      <MenuItem danger icon={Trash2} operation="RuleDelete" onClick={remove}>
        Remove
      </MenuItem>
    </Menu>
  );
}

function RuleDialog({ rule, taken = [] }: { rule?: Rule; taken?: string[] }) {
  const nodeNames = useNodeNames();
  const { values, field } = useForm({
    name: rule?.name ?? "",
    kind: rule?.kind ?? "anti-affinity",
    vms: rule?.vms.join(", ") ?? "",
    tags: rule?.tags.join(", ") ?? "",
    nodes: rule?.nodes ?? [],
    labels: pairs(rule?.labels ?? {}).join(", "),
    soft: rule?.soft ?? false,
    by_domain: rule?.by_domain ?? false,
  });
  const { name, kind } = values;
  const namesNodes = kind.endsWith("owners");
  const body = {
    kind,
    vms: parseList(values.vms),
    tags: parseList(values.tags),
    nodes: namesNodes ? values.nodes : [],
    labels: (namesNodes ? parsePairs(values.labels) : undefined) ?? {},
    soft: kind !== "preferred-owners" && values.soft,
    by_domain: kind === "anti-affinity" && values.by_domain,
  };
  const flags = {
    vm: body.vms.join(),
    tag: body.tags.join(),
    node: body.nodes.join(),
    label: pairs(body.labels).join(),
    soft: body.soft,
    "by-domain": body.by_domain,
  };
  const [initialFlags] = useState(rule ? flags : {});
  const command = clusterctl("rule set", [name || "NAME", kind], withCleared(flags, initialFlags));
  return (
    <FormDialog
      title={rule ? `Edit ${name}` : "Add rule"}
      action={rule ? "Save" : "Add rule"}
      operation="RuleSet"
      command={command}
      onSubmit={() => call("RuleSet", { path: { rule: name }, body })}
    >
      <FieldRow>
        {!rule && (
          <TextField
            label="Name"
            required
            problem={taken.includes(name) && "This rule exists already."}
            {...field("name")}
          />
        )}
        <SelectField label="Type" options={KINDS} {...field("kind")} />
      </FieldRow>
      <FieldRow>
        <TextField label="VMs" placeholder="db-1, db-2" {...field("vms")} />
        <TextField label="VMs with these tags" placeholder="web" {...field("tags")} />
      </FieldRow>
      {namesNodes && (
        <>
          <ChoicesField label="Nodes" options={nodeNames} {...field("nodes")} />
          <PairsField label="Nodes with all these labels" placeholder="license=sql" {...field("labels")} />
        </>
      )}
      {kind === "anti-affinity" && <CheckField label="Keep them in different fault domains" {...field("by_domain")} />}
      {kind !== "preferred-owners" && (
        <CheckField label="Only a preference" hint="A preference never keeps a VM from running." {...field("soft")} />
      )}
    </FormDialog>
  );
}
