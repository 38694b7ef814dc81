// Tests each directory server, and shows the access that a user would get.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { capitalize, label, list } from "../../lib/format";
import { FormDialog, openDialog } from "../../ui/dialog";
import { TextField } from "../../ui/form";
import { Properties } from "../../ui/layout";
import { Notice } from "../../ui/states";

interface Result {
  /** The name that was looked up, if any. */
  name: string;
  reply: Schema<"DirectoryCheckReply">;
}

export function CheckDialog({ result }: { result?: Result }) {
  const [typed, setTyped] = useState(result?.name ?? "");
  const name = typed.trim();
  const submit = async () => {
    const reply = await call("DirectoryCheck", { body: { user: name } });
    openDialog(<CheckDialog result={{ name, reply }} />);
  };
  return (
    <FormDialog
      title="Test the directory"
      action="Test"
      operation="DirectoryCheck"
      command={clusterctl("auth directory check", name ? [name] : [])}
      onSubmit={submit}
    >
      <TextField
        label="User"
        hint="Optional. Shows the access that this user would get."
        value={typed}
        onChange={setTyped}
      />
      {result?.reply.servers.map(({ server, problem }, index) => (
        <Notice key={index} tone={problem ? "bad" : "ok"} title={server}>
          {capitalize(problem) || "The server works."}
        </Notice>
      ))}
      {result?.name && <Access {...result} />}
    </FormDialog>
  );
}

function Access({ name, reply: { user, servers } }: Result) {
  if (!user) {
    const wasSearched = servers.some(({ problem }) => !problem);
    return wasSearched ? <Notice tone="warn">The directory has no user {name}.</Notice> : null;
  }
  const scope = user.tags.length > 0 ? `VMs with the tags ${list(user.tags)}` : "the whole cluster";
  const problem = user.problem || "none of the user's groups has a role";
  const refusal = user.disabled ? "the account is disabled or has expired" : problem;
  return (
    <Properties
      items={{
        Account: user.dn,
        Groups: list(user.groups, "None that has a role"),
        Access: <strong>{user.role && !user.disabled ? `${label(user.role)} of ${scope}` : `None: ${refusal}`}</strong>,
      }}
    />
  );
}
