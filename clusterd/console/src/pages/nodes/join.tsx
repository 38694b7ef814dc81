// Adds a node by means of a join token, and lists the tokens that are still unused.
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import { whyNot } from "../../api/session";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { capitalize } from "../../lib/format";
import { parseDuration } from "../../lib/parse";
import { Time } from "../../ui/badge";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { DurationField, FieldRow, SelectField, TextField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { SecretDialog } from "../../ui/secret";
import { Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

const ROLE_HINTS = {
  voter: "Runs VMs and can vote.",
  learner: "Runs VMs and never votes.",
  witness: "Votes and runs no VMs.",
};

const NEW_NODE = { name: "", role: "voter" as keyof typeof ROLE_HINTS, ttl: "1h" };

export function AddNodeDialog() {
  const { values, field } = useForm(NEW_NODE);
  const { name, role, ttl } = values;
  const submit = async () => {
    const { line, expires_at, notice } = await call("NodeAdd", { body: { name, role, ttl_s: parseDuration(ttl) } });
    // The line is either the token or a command that ends with it.
    const token = line.slice(line.indexOf("BJ1."));
    openDialog(
      <SecretDialog
        title={`Join ${name} to the cluster`}
        label={`Run this on ${name}, where clusterd must be running`}
        secret={`sudo clusterd join <<<${token}`}
        expiresAt={expires_at}
      >
        {notice && <Notice tone="info">{capitalize(notice)}</Notice>}
      </SecretDialog>,
    );
  };
  return (
    <FormDialog
      title="Add node"
      action="Create join command"
      operation="NodeAdd"
      command={clusterctl("node add", [name || "NAME"], { role, ttl })}
      onSubmit={submit}
    >
      <TextField
        label="Name"
        required
        hint="As configured for its clusterd. By default, that is its host name."
        {...field("name")}
      />
      <FieldRow>
        <SelectField
          label="Role"
          options={["voter", "learner", "witness"]}
          hint={ROLE_HINTS[role]}
          {...field("role")}
        />
        <DurationField label="Valid for" required {...field("ttl")} />
      </FieldRow>
    </FormDialog>
  );
}

type JoinToken = Schema<"JoinTokenView">;

const revoke = ({ id, node }: JoinToken) =>
  confirm({
    title: `Revoke the join token for ${node}`,
    text: "Its join command stops working.",
    action: "Revoke",
    danger: true,
    operation: "JoinTokenRevoke",
    command: clusterctl("node join-tokens revoke", [id]),
    run: () => call("JoinTokenRevoke", { path: { id } }),
  });

const COLUMNS: Column<JoinToken>[] = [
  { title: "Node", value: ({ node }) => node },
  { title: "Role", value: ({ role }) => role },
  { title: "Created by", value: ({ made_by }) => made_by },
  { title: "Expires", cell: ({ expires_at }) => <Time at={expires_at} /> },
  {
    title: "Actions",
    kind: "actions",
    cell: (token) => (
      <Button small operation="JoinTokenRevoke" onClick={() => revoke(token)}>
        Revoke
      </Button>
    ),
  },
];

export function JoinTokens() {
  const tokens = useQuery("JoinTokenList", whyNot("JoinTokenList") ? null : {}, { on: ["node"] }).data?.tokens ?? [];
  const waiting = tokens.filter(({ state }) => state === "waiting");
  if (waiting.length === 0) return null;
  return (
    <Card flush title="Unused join tokens">
      <Table label="Unused join tokens" rows={waiting} columns={COLUMNS} rowKey={({ id }) => id} />
    </Card>
  );
}
