// Adds, changes and removes local users.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { type Role, ROLE_HINTS, ROLES } from "../../api/roles";
import { handover } from "../../api/state";
import type { Body, Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { parseList } from "../../lib/parse";
import { confirm } from "../../ui/confirm";
import { FormDialog } from "../../ui/dialog";
import { type Binding, CheckField, FieldRow, SelectField, TextField, useForm } from "../../ui/form";
import { NewPasswordFields } from "../../ui/new-password";
import { toast } from "../../ui/toast";

export type User = Schema<"UserView">;

export const isMe = ({ name }: User) => handover.value?.realm === "local" && handover.value.person === name;

const sessionsEnd = (user: User) =>
  isMe(user) ? "This is your own account, so you will be signed out." : "The user's sessions end at once.";

const change = ({ name }: User, body: Body<"UserSet">) => call("UserSet", { path: { user: name }, body });

function AccessFields({ role, tags, totp }: { role: Binding<Role>; tags: Binding<string>; totp: Binding<boolean> }) {
  return (
    <>
      <FieldRow wide>
        <SelectField label="Role" options={ROLES} hint={ROLE_HINTS[role.value]} {...role} />
        <TextField label="Limit to VMs with these tags" hint="Optional." {...tags} />
      </FieldRow>
      <CheckField label="Require a second factor" hint="A user without one sets it up at the next sign-in." {...totp} />
    </>
  );
}

const NEW_USER = { name: "", password: "", role: "viewer" as Role, tags: "", require_totp: false };

export function AddDialog() {
  const { values, field } = useForm(NEW_USER);
  const { name, role, require_totp } = values;
  const tags = parseList(values.tags);
  const submit = async () => {
    const added = await call("UserAdd", { body: { ...values, tags } });
    toast(`Added the user ${added.name}`);
  };
  return (
    <FormDialog
      title="Add user"
      action="Add user"
      operation="UserAdd"
      command={clusterctl("user add", [name || "NAME"], { role, tag: tags, "require-totp": require_totp })}
      onSubmit={submit}
    >
      <TextField label="Name" required hint="Letters, digits, dots, hyphens and underscores." {...field("name")} />
      <NewPasswordFields label="Password" {...field("password")} />
      <AccessFields role={field("role")} tags={field("tags")} totp={field("require_totp")} />
    </FormDialog>
  );
}

export function EditDialog({ user }: { user: User }) {
  const { values, field } = useForm({ role: user.role as Role, tags: user.tags.join(", "), totp: user.require_totp });
  const wanted = parseList(values.tags);
  const tagsDiffer = wanted.toSorted().join() !== user.tags.toSorted().join();
  const body = {
    role: values.role === user.role ? undefined : values.role,
    tags: tagsDiffer ? wanted : [],
    clear_tags: tagsDiffer && wanted.length === 0,
    require_totp: values.totp === user.require_totp ? undefined : values.totp,
  };
  const accessDiffers = tagsDiffer || body.role !== undefined;
  const submit = async () => {
    await change(user, body);
    toast(`Saved the user ${user.name}`);
  };
  return (
    <FormDialog
      title={`Edit ${user.name}`}
      action="Save"
      operation="UserSet"
      disabled={!accessDiffers && body.require_totp === undefined && "Nothing has changed"}
      warning={(accessDiffers || (body.require_totp === true && !user.has_totp)) && sessionsEnd(user)}
      command={clusterctl("user set", [user.name], {
        role: body.role,
        tag: body.tags,
        "clear-tags": body.clear_tags,
        "require-totp": body.require_totp,
        "no-require-totp": body.require_totp === false,
      })}
      onSubmit={submit}
    >
      <AccessFields role={field("role")} tags={field("tags")} totp={field("totp")} />
    </FormDialog>
  );
}

export function PasswordDialog({ user }: { user: User }) {
  const [password, setPassword] = useState("");
  const submit = async () => {
    await change(user, { password });
    toast(`Reset the password of ${user.name}`);
  };
  return (
    <FormDialog
      title={`Reset the password of ${user.name}`}
      action="Reset password"
      operation="UserSet"
      command={clusterctl("user set", [user.name], { "reset-password": true })}
      onSubmit={submit}
    >
      <p>
        {sessionsEnd(user)}
        {user.has_totp && " The second factor is removed too, and the user must set up another at the next sign-in."}
      </p>
      <NewPasswordFields label="New password" value={password} onChange={setPassword} />
    </FormDialog>
  );
}

export const resetTotp = (user: User) =>
  confirm({
    title: `Reset the second factor of ${user.name}`,
    text: `This removes the second factor and its recovery codes. ${
      user.require_totp ? "The user must set up another at the next sign-in." : "The password alone then signs in."
    } ${sessionsEnd(user)}`,
    action: "Reset second factor",
    danger: true,
    operation: "UserSet",
    command: clusterctl("user set", [user.name], { "reset-totp": true }),
    run: () => change(user, { reset_totp: true }),
    done: `Reset the second factor of ${user.name}`,
  });

export const unlock = (user: User) =>
  confirm({
    title: `Unlock ${user.name}`,
    text: "This clears the account's failed sign-ins, so that the user can try again now.",
    action: "Unlock",
    operation: "UserSet",
    command: clusterctl("user set", [user.name], { unlock: true }),
    run: () => change(user, {}),
    done: `Unlocked ${user.name}`,
  });

export function setDisabled(user: User, disabled: boolean) {
  const action = disabled ? "Disable" : "Enable";
  confirm({
    title: `${action} ${user.name}`,
    text: disabled ? `The user can no longer sign in. ${sessionsEnd(user)}` : "The user can sign in again.",
    action,
    danger: disabled,
    operation: "UserSet",
    command: clusterctl("user set", [user.name], { [disabled ? "disable" : "enable"]: true }),
    run: () => change(user, { disabled }),
    done: `${action}d ${user.name}`,
  });
}

export const remove = (user: User) =>
  confirm({
    title: `Remove ${user.name}`,
    text: `${sessionsEnd(user)} Access tokens that the user has created stay valid.`,
    action: "Remove",
    danger: true,
    operation: "UserRemove",
    command: clusterctl("user remove", [user.name]),
    run: () => call("UserRemove", { path: { user: user.name } }),
    done: `Removed ${user.name}`,
  });
