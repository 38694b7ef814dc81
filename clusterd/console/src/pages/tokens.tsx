// The access tokens.
import { KeyRound, Plus } from "lucide-preact";
import { call } from "../api/client";
import { useQuery } from "../api/query";
import { type Role, ROLE_HINTS, ROLES } from "../api/roles";
import { session } from "../api/state";
import type { Schema } from "../api/types";
import { clusterctl } from "../lib/command";
import { label } from "../lib/format";
import { parseDuration, parseList } from "../lib/parse";
import { Badge, Tags, Time } from "../ui/badge";
import { Button } from "../ui/button";
import { confirm } from "../ui/confirm";
import { FormDialog, openDialog } from "../ui/dialog";
import { DurationField, FieldRow, SelectField, TextField, useForm } from "../ui/form";
import { Card, Page } from "../ui/layout";
import { SecretDialog } from "../ui/secret";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";

type Token = Schema<"TokenView">;

const isMine = ({ id }: Token) => id === session.value?.token_id;

const revoke = (token: Token) =>
  confirm({
    title: `Revoke the token of ${token.user}`,
    text: `Its sessions and open consoles end at once.${isMine(token) ? " You are signed in with this token, so you will be signed out." : ""}`,
    action: "Revoke",
    danger: true,
    operation: "TokenRevoke",
    command: clusterctl("token revoke", [token.id]),
    run: () => call("TokenRevoke", { path: { id: token.id } }),
    done: `Revoked the token of ${token.user}`,
  });

const COLUMNS: Column<Token>[] = [
  {
    title: "User",
    value: ({ user }) => user,
    cell: (token) => (
      <span class="row">
        <strong>{token.user}</strong>
        {isMine(token) && <Badge tone="info">This session</Badge>}
      </span>
    ),
  },
  { title: "Role", value: ({ role }) => label(role) },
  { title: "Limited to tags", cell: ({ tags }) => <Tags tags={tags} /> },
  { title: "ID", cell: ({ id }) => <code>{id}</code> },
  { title: "Created by", value: ({ made_by }) => made_by },
  {
    title: "Expires",
    value: ({ expires_at }) => expires_at ?? "",
    cell: ({ expired, expires_at }) => (expired ? <Badge tone="warn">Expired</Badge> : <Time at={expires_at} />),
  },
  {
    title: "Actions",
    kind: "actions",
    cell: (token) => (
      <Button small operation="TokenRevoke" onClick={() => revoke(token)}>
        Revoke
      </Button>
    ),
  },
];

export default function Tokens() {
  const query = useQuery("TokenList", {});
  const create = (
    <Button variant="primary" icon={Plus} operation="TokenCreate" onClick={() => openDialog(<CreateDialog />)}>
      Create token
    </Button>
  );
  return (
    <Page title="Access tokens" description="Credentials for this console, clusterctl and the API." actions={create}>
      <Card flush>
        <Loaded query={query}>
          {({ tokens }) => (
            <Table
              label="Access tokens"
              rows={tokens}
              columns={COLUMNS}
              rowKey={({ id }) => id}
              sortBy="User"
              empty={<Empty icon={KeyRound} title="No access tokens" />}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

const NEW_TOKEN = { user: "", role: "viewer" as Role, tags: "", ttl: "30d" };

function CreateDialog() {
  const { values, field } = useForm(NEW_TOKEN);
  const { user, role, ttl } = values;
  const tags = parseList(values.tags);
  const submit = async () => {
    const { token, expires_at } = await call("TokenCreate", { body: { user, role, tags, ttl_s: parseDuration(ttl) } });
    openDialog(<SecretDialog title={`Token for ${user}`} label="Access token" secret={token} expiresAt={expires_at} />);
  };
  return (
    <FormDialog
      title="Create token"
      action="Create token"
      operation="TokenCreate"
      command={clusterctl("token create", [user || "USER"], { role, tag: tags, ttl })}
      onSubmit={submit}
    >
      <TextField label="User" required hint="The person or program that will use the token." {...field("user")} />
      <FieldRow>
        <SelectField label="Role" options={ROLES} hint={ROLE_HINTS[role]} {...field("role")} />
        <DurationField label="Valid for" required {...field("ttl")} />
      </FieldRow>
      <TextField
        label="Limit to VMs with these tags"
        hint="Optional. A limited token has no cluster-wide permissions."
        {...field("tags")}
      />
    </FormDialog>
  );
}
