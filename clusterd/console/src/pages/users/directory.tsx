// The LDAP or Active Directory servers that users sign in with.
import { BookUser, Pencil, Stethoscope, Trash2 } from "lucide-preact";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import { handover } from "../../api/state";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { list } from "../../lib/format";
import { parseList } from "../../lib/parse";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { Advanced, CheckField, FieldRow, TextField, useForm } from "../../ui/form";
import { Card, Properties } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { toast } from "../../ui/toast";
import { AuthoritiesField, describeAuthorities } from "./authorities";
import { authorityFlags, changed, withGroups } from "./command";
import { CheckDialog } from "./directory-check";
import { fromRows, GroupsCard, GroupsField, toRows } from "./groups";

type Settings = Schema<"SignInSettings">;

const remove = () =>
  confirm({
    title: "Remove the directory",
    text: `Its users can no longer sign in, and their sessions end at once${handover.value?.realm === "directory" ? ", including yours" : ""}.`,
    action: "Remove",
    danger: true,
    operation: "DirectoryDelete",
    command: clusterctl("auth directory remove"),
    run: () => call("DirectoryDelete"),
    done: "Removed the directory",
  });

export function Directory() {
  const query = useQuery("SignInSettingsGet", {});
  return <Loaded query={query}>{(settings) => <Summary settings={settings} />}</Loaded>;
}

function Summary({ settings }: { settings: Settings }) {
  const { directory } = settings;
  const edit = () => openDialog(<EditDialog settings={settings} />);
  if (!directory) {
    const add = (
      <Button variant="primary" operation="DirectorySet" onClick={edit}>
        Connect a directory
      </Button>
    );
    return (
      <Card flush>
        <Empty icon={BookUser} title="No directory" action={add}>
          Let people sign in with their Active Directory or LDAP accounts.
        </Empty>
      </Card>
    );
  }
  const actions = (
    <>
      <Button small icon={Stethoscope} operation="DirectoryCheck" onClick={() => openDialog(<CheckDialog />)}>
        Test
      </Button>
      <Button small icon={Pencil} operation="DirectorySet" onClick={edit}>
        Edit
      </Button>
      <Button small icon={Trash2} operation="DirectoryDelete" onClick={remove}>
        Remove
      </Button>
    </>
  );
  return (
    <div class="columns">
      <Card title="Directory" actions={actions}>
        <Properties
          items={{
            Servers: list(directory.servers),
            "Certificate authorities": describeAuthorities(directory.ca_pem),
            "Search account": directory.bind_user || "Anonymous",
            "Base DN": directory.base_dn || "Automatic",
            "Login attribute": directory.user_attribute || "Automatic",
          }}
        />
      </Card>
      <GroupsCard groups={directory.groups} />
    </div>
  );
}

function EditDialog({ settings: { directory: old, has_bind_password } }: { settings: Settings }) {
  const { values, field } = useForm({
    servers: old?.servers.join(", ") ?? "",
    ca_pem: old?.ca_pem ?? "",
    bind_user: old?.bind_user ?? "",
    password: "",
    base_dn: old?.base_dn ?? "",
    user_attribute: old?.user_attribute ?? "",
    groups: toRows(old?.groups),
    skip_check: false,
  });
  const { ca_pem, bind_user, password, base_dn, user_attribute, skip_check } = values;
  const servers = parseList(values.servers);
  const groups = fromRows(values.groups);
  // The server does not send a stored password to other servers, or for another account.
  const keepsPassword =
    has_bind_password && old?.servers.join() === servers.join() && old.ca_pem === ca_pem && old.bind_user === bind_user;
  const command = clusterctl("auth directory set", [], {
    url: changed(old?.servers.join(), servers.join() || "URL"),
    ...authorityFlags(old?.ca_pem, ca_pem),
    "bind-user": changed(old?.bind_user, bind_user),
    "bind-password-file": bind_user && password && "-",
    "base-dn": changed(old?.base_dn, base_dn),
    "user-attribute": changed(old?.user_attribute, user_attribute),
    "skip-check": skip_check,
  });
  const submit = async () => {
    const directory = { servers, ca_pem, bind_user, base_dn, user_attribute, groups };
    const bind_password = bind_user ? password || undefined : "";
    await call("DirectorySet", { body: { directory, bind_password, skip_check } });
    toast("Saved the directory");
  };
  return (
    <FormDialog
      wide
      title={old ? "Edit the directory" : "Connect a directory"}
      action="Save"
      operation="DirectorySet"
      options={<CheckField label="Save without a test" {...field("skip_check")} />}
      command={withGroups(command, old?.groups, groups)}
      onSubmit={submit}
    >
      <FieldRow wide>
        <TextField
          label="Servers"
          required
          placeholder="ldaps://dc1.example.com, ldaps://dc2.example.com"
          hint="They are tried in order. ldap:// uses StartTLS."
          {...field("servers")}
        />
        <AuthoritiesField {...field("ca_pem")} />
      </FieldRow>
      <FieldRow wide>
        <TextField
          label="Search account"
          placeholder="baton@example.com"
          hint="It needs only read access. Empty: search anonymously."
          {...field("bind_user")}
        />
        <TextField
          label="Password of the search account"
          secret
          autocomplete="new-password"
          disabled={!bind_user}
          required={!keepsPassword}
          hint={keepsPassword && "Empty: keep the stored password."}
          {...field("password")}
        />
      </FieldRow>
      <GroupsField {...field("groups")} />
      <Advanced>
        <FieldRow wide>
          <TextField label="Base DN" hint="Empty: the server's default naming context." {...field("base_dn")} />
          <TextField
            label="Login attribute"
            hint="Empty: sAMAccountName in Active Directory, and uid elsewhere."
            {...field("user_attribute")}
          />
        </FieldRow>
      </Advanced>
    </FormDialog>
  );
}
