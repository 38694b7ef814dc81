// The local users.
import { Ban, CircleCheck, KeyRound, LockOpen, Pencil, Plus, Smartphone, Trash2, Users } from "lucide-preact";
import { useQuery } from "../../api/query";
import { count, label } from "../../lib/format";
import { Badge, StateBadge, Tags } from "../../ui/badge";
import { Button } from "../../ui/button";
import { openDialog } from "../../ui/dialog";
import { Card } from "../../ui/layout";
import { Menu, MenuItem } from "../../ui/menu";
import { Empty, Loaded } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import {
  AddDialog,
  EditDialog,
  isMe,
  PasswordDialog,
  remove,
  resetTotp,
  setDisabled,
  unlock,
  type User,
} from "./local-dialogs";

function secondFactor({ has_totp, require_totp, recovery_codes }: User): string {
  if (has_totp) return `Set up, ${count(recovery_codes, "recovery code")}`;
  return require_totp ? "Required at the next sign-in" : "None";
}

const COLUMNS: Column<User>[] = [
  {
    title: "Name",
    value: ({ name }) => name,
    cell: (user) => (
      <span class="row">
        <strong>{user.name}</strong>
        {isMe(user) && <Badge tone="info">You</Badge>}
      </span>
    ),
  },
  {
    title: "State",
    value: ({ disabled }) => Number(disabled),
    cell: ({ disabled }) => (disabled ? <StateBadge state="disabled" /> : <StateBadge state="enabled" tone="ok" />),
  },
  { title: "Role", value: ({ role }) => label(role) },
  { title: "Limited to tags", cell: ({ tags }) => <Tags tags={tags} /> },
  { title: "Second factor", value: secondFactor },
  { title: "Sessions", kind: "number", value: ({ sessions }) => sessions },
  { title: "Actions", kind: "actions", cell: (user) => <Actions user={user} /> },
];

export function LocalUsers() {
  const query = useQuery("UserList", {});
  const add = (
    <Button small variant="primary" icon={Plus} operation="UserAdd" onClick={() => openDialog(<AddDialog />)}>
      Add user
    </Button>
  );
  const empty = (
    <Empty icon={Users} title="No local users">
      Keep at least one local admin, who can sign in while the directory or the OIDC provider is down.
    </Empty>
  );
  return (
    <Card flush title="Local users" description="Accounts that the cluster stores itself." actions={add}>
      <Loaded query={query}>
        {({ users }) => (
          <Table
            label="Local users"
            rows={users}
            columns={COLUMNS}
            rowKey={({ name }) => name}
            sortBy="Name"
            empty={empty}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Actions({ user }: { user: User }) {
  return (
    <Menu small label={`Actions for ${user.name}`}>
      <MenuItem icon={Pencil} operation="UserSet" onClick={() => openDialog(<EditDialog user={user} />)}>
        Edit
      </MenuItem>
      <MenuItem icon={KeyRound} operation="UserSet" onClick={() => openDialog(<PasswordDialog user={user} />)}>
        Reset password
      </MenuItem>
      <MenuItem
        icon={Smartphone}
        operation="UserSet"
        disabled={!user.has_totp && "The user has no second factor"}
        onClick={() => resetTotp(user)}
      >
        Reset second factor
      </MenuItem>
      <MenuItem icon={LockOpen} operation="UserSet" onClick={() => unlock(user)}>
        Unlock
      </MenuItem>
      <MenuItem
        icon={user.disabled ? CircleCheck : Ban}
        operation="UserSet"
        onClick={() => setDisabled(user, !user.disabled)}
      >
        {user.disabled ? "Enable" : "Disable"}
      </MenuItem>
      <hr />
      <MenuItem danger icon={Trash2} operation="UserRemove" onClick={() => remove(user)}>
        Remove
      </MenuItem>
    </Menu>
  );
}
