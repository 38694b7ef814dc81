// The account of an SMB share or RBD pool: its fields, and the dialog that replaces it.
import { call } from "../../api/client";
import { clusterctl } from "../../lib/command";
import { FormDialog } from "../../ui/dialog";
import { Field, SelectField, TextField, useForm } from "../../ui/form";
import { toast } from "../../ui/toast";

/** Larger than the server accepts, so that its message names the limit. */
const KEYTAB_BYTES_MAX = 32 * 1024;

export function accountKind(url: string): "smb" | "rbd" | undefined {
  if (/^\s*"?(\\|((smb|cifs):)?\/\/)/i.test(url)) return "smb";
  return url.startsWith("rbd:") ? "rbd" : undefined;
}

async function toBase64(file: File | undefined): Promise<string> {
  const content = await file?.slice(0, KEYTAB_BYTES_MAX).arrayBuffer();
  return content ? btoa(String.fromCharCode(...new Uint8Array(content))) : "";
}

/** Returns the fields that `url` needs, their value for the API, and the equivalent flags. */
export function useCredentials(url: string) {
  const { values, field, update } = useForm({ method: "password", user: "", password: "", keytab: "", keyring: "" });
  const kind = accountKind(url);
  const method = kind === "rbd" ? "keyring" : kind && values.method;
  const { user, password, keytab, keyring } = values;
  const secret = method === "keyring" ? { keyring } : method === "keytab" ? { keytab } : { password };
  const fields = kind && (
    <>
      {kind === "smb" && (
        <SelectField
          label="Sign in with"
          options={[
            ["password", "Password (NTLMv2)"],
            ["keytab", "Keytab (Kerberos)"],
          ]}
          {...field("method")}
        />
      )}
      <TextField
        label="User"
        required={method === "password"}
        hint={method === "password" ? undefined : `Optional if the ${method} has only one.`}
        {...field("user")}
      />
      {method === "password" && <TextField label="Password" required secret {...field("password")} />}
      {method === "keyring" && (
        <TextField label="Keyring" required rows={2} hint="Paste the file, or only the key." {...field("keyring")} />
      )}
      {method === "keytab" && (
        <Field label="Keytab">
          {(ids) => (
            <input
              {...ids}
              type="file"
              required
              onChange={({ currentTarget }) =>
                void toBase64(currentTarget.files?.[0]).then((keytab) => update({ keytab }))
              }
            />
          )}
        </Field>
      )}
    </>
  );
  return {
    fields,
    credentials: kind && { user, ...secret },
    flags: kind && { user, keytab: method === "keytab" && "FILE", keyring: method === "keyring" && "FILE" },
  };
}

export function CredentialsDialog({ name, url }: { name: string; url: string }) {
  const { fields, credentials, flags } = useCredentials(url);
  const submit = async () => {
    await call("VolumeSet", { path: { volume: name }, body: { credentials } });
    toast(`Changed the credentials of ${name}`);
  };
  return (
    <FormDialog
      title={`Change the credentials of ${name}`}
      action="Change credentials"
      operation="VolumeSet"
      command={clusterctl("volume set", [name], flags)}
      onSubmit={submit}
    >
      <p>The credentials are tested first. VMs keep running.</p>
      {fields}
    </FormDialog>
  );
}
