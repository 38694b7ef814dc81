// The form fields for cloud-init, and their translation to the API and to clusterctl.
import type { Schema } from "../../api/types";
import { parseList } from "../../lib/parse";
import { type Binding, CheckField, FieldRow, TextField } from "../../ui/form";

export const NO_CLOUD_INIT = {
  custom: false,
  userData: "",
  sshKeys: "",
  user: "",
  password: "",
  address: "",
  gateway: "",
  dns: "",
};

export type CloudInitDraft = typeof NO_CLOUD_INIT;

/** Fields that depend on an empty one are dropped, as they are disabled in the form. `hash` is the current password. */
export function cloudInitOf(draft: CloudInitDraft, hasNic: boolean, hash = "") {
  // A key as PuTTYgen saves it has several lines.
  const entries = draft.sshKeys.includes("---- BEGIN") ? [draft.sshKeys] : draft.sshKeys.split("\n");
  const keys = entries.map((entry) => entry.trim()).filter((entry) => entry && !/^#.*$/.test(entry));
  const [ssh_keys, password] = draft.custom ? [[], ""] : [keys, draft.password || hash];
  const addresses = hasNic ? parseList(draft.address) : [];
  const user_data = draft.custom ? draft.userData : "";
  if (ssh_keys.length + addresses.length === 0 && !password && !user_data) return undefined;
  const options = {
    ssh_keys,
    user: ssh_keys.length > 0 || password ? draft.user.trim() : "",
    password: password || undefined,
    addresses,
    gateways: addresses.length > 0 ? parseList(draft.gateway) : [],
    dns: addresses.length > 0 ? parseList(draft.dns) : [],
  } satisfies Schema<"CloudInitOptionsInput">;
  return { user_data, options };
}

export function cloudInitFlags(data: ReturnType<typeof cloudInitOf>) {
  return {
    "user-data": Boolean(data?.user_data) && "FILE",
    "ssh-key": data?.options.ssh_keys,
    user: data?.options.user,
    "ask-password": Boolean(data?.options.password),
    address: data?.options.addresses,
    gateway: data?.options.gateways,
    dns: data?.options.dns,
  };
}

interface Props extends Binding<CloudInitDraft> {
  hasNic: boolean;
  hasPassword?: boolean;
}

export function CloudInitFields({ value: draft, onChange, hasNic, hasPassword }: Props) {
  const field = <Key extends keyof CloudInitDraft>(key: Key): Binding<CloudInitDraft[Key]> => ({
    value: draft[key],
    onChange: (value) => onChange({ ...draft, [key]: value }),
  });
  const hasLogin = Boolean(draft.sshKeys || draft.password || hasPassword);
  const needsAddress = { disabled: !draft.address, placeholder: draft.address ? "" : "Needs an IP address" };
  return (
    <>
      {draft.custom ? (
        <TextField required label="User data" rows={7} placeholder="#cloud-config" {...field("userData")} />
      ) : (
        <>
          <TextField
            label="SSH public keys"
            rows={3}
            placeholder="ssh-ed25519 AAAA… (one per line)"
            {...field("sshKeys")}
          />
          <FieldRow>
            <TextField
              secret
              label="Password"
              autocomplete="new-password"
              placeholder={hasPassword ? "Unchanged" : "None"}
              {...field("password")}
            />
            <TextField
              label="User"
              placeholder={hasLogin ? "The image's user" : "Needs a key or a password"}
              disabled={!hasLogin}
              {...field("user")}
            />
          </FieldRow>
        </>
      )}
      <CheckField label="Write my own user data instead of keys and a password" {...field("custom")} />
      <FieldRow>
        <TextField label="IP address" placeholder="DHCP, or 10.0.0.5/24" disabled={!hasNic} {...field("address")} />
        <TextField label="Gateway" {...needsAddress} {...field("gateway")} />
        <TextField label="DNS servers" {...needsAddress} {...field("dns")} />
      </FieldRow>
    </>
  );
}
