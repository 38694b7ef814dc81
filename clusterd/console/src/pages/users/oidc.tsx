// The OpenID Connect provider that users sign in with.
import { Fingerprint, Pencil, Trash2 } from "lucide-preact";
import { call } from "../../api/client";
import { useLoad, useQuery } from "../../api/query";
import { loadMethods } from "../../api/session";
import { handover } from "../../api/state";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { list } from "../../lib/format";
import { parseList } from "../../lib/parse";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { CodeBlock, FormDialog, openDialog } from "../../ui/dialog";
import { Advanced, CheckField, FieldRow, TextField, useForm } from "../../ui/form";
import { Card, Properties } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { toast } from "../../ui/toast";
import { AuthoritiesField, describeAuthorities } from "./authorities";
import { authorityFlags, changed, withGroups } from "./command";
import { fromRows, GroupsCard, GroupsField, toRows } from "./groups";

type Settings = Schema<"SignInSettings">;

const CALLBACK_PATH = "/v1/session/oidc/callback";

const sessionsEnd = () =>
  `sessions of its users end at once${handover.value?.realm === "oidc" ? ", including yours" : ""}.`;

const remove = () =>
  confirm({
    title: "Remove the OIDC provider",
    text: `The ${sessionsEnd()}`,
    action: "Remove",
    danger: true,
    operation: "OidcDelete",
    command: clusterctl("auth oidc remove"),
    run: () => call("OidcDelete"),
    done: "Removed the OIDC provider",
  });

function RedirectUri() {
  return (
    <div>
      <CodeBlock label="Redirect URI to register at the provider" text={location.origin + CALLBACK_PATH} />
      <small>Register the same path for every other address at which people open the console.</small>
    </div>
  );
}

export function Oidc() {
  const query = useQuery("SignInSettingsGet", {});
  return <Loaded query={query}>{(settings) => <Summary settings={settings} />}</Loaded>;
}

function Summary({ settings }: { settings: Settings }) {
  const { oidc, has_client_secret } = settings;
  const fromFile = useLoad(oidc ? null : "methods", loadMethods).data?.oidc;
  const edit = () => openDialog(<EditDialog settings={settings} />);
  if (!oidc) {
    const add = (
      <Button variant="primary" operation="OidcSet" onClick={edit}>
        Connect a provider
      </Button>
    );
    return (
      <Card flush>
        <Empty icon={Fingerprint} title="The cluster has no OIDC provider" action={add}>
          {fromFile
            ? `This node offers ${fromFile}, from the \`[oidc]\` table of its configuration file. A provider that you connect here replaces it on all nodes.`
            : "Let people sign in through Entra ID, AD FS, Keycloak or another OpenID Connect provider."}
        </Empty>
      </Card>
    );
  }
  const actions = (
    <>
      <Button small icon={Pencil} operation="OidcSet" onClick={edit}>
        Edit
      </Button>
      <Button small icon={Trash2} operation="OidcDelete" onClick={remove}>
        Remove
      </Button>
    </>
  );
  return (
    <div class="columns">
      <Card title="OpenID Connect provider" actions={actions}>
        <Properties
          items={{
            Issuer: oidc.issuer,
            Label: oidc.label,
            "Client ID": oidc.client_id,
            "Client secret": has_client_secret ? "Stored" : "None (public client)",
            "Certificate authorities": describeAuthorities(oidc.ca_pem),
            Scopes: list(oidc.scopes, "profile, email"),
            "User claim": oidc.user_claim || "Automatic",
            "Groups claim": oidc.groups_claim || "groups",
          }}
        />
        <RedirectUri />
      </Card>
      <GroupsCard groups={oidc.groups} />
    </div>
  );
}

function EditDialog({ settings: { oidc: old, has_client_secret } }: { settings: Settings }) {
  const { values, field } = useForm({
    issuer: old?.issuer ?? "",
    label: old?.label ?? "",
    client_id: old?.client_id ?? "",
    secret: "",
    isPublic: old !== null && !has_client_secret,
    ca_pem: old?.ca_pem ?? "",
    scopes: old?.scopes.join(", ") ?? "",
    user_claim: old?.user_claim ?? "",
    groups_claim: old?.groups_claim ?? "",
    groups: toRows(old?.groups),
    skip_check: false,
  });
  const { issuer, label, client_id, secret, isPublic, ca_pem, user_claim, groups_claim, skip_check } = values;
  const scopes = parseList(values.scopes);
  const groups = fromRows(values.groups);
  const isSameClient = old?.issuer === issuer && old.client_id === client_id;
  // The server does not send a stored secret to another provider.
  const keepsSecret = has_client_secret && isSameClient && old.ca_pem === ca_pem;
  const isSameAccess = isSameClient && old.groups_claim === groups_claim && withGroups("", old.groups, groups) === "";
  const command = clusterctl("auth oidc set", [], {
    issuer: changed(old?.issuer, issuer || "URL"),
    "client-id": changed(old?.client_id, client_id || "ID"),
    "client-secret-file": !isPublic && secret && "-",
    "public-client": isPublic,
    label: changed(old?.label, label),
    ...authorityFlags(old?.ca_pem, ca_pem),
    scope: changed(old?.scopes.join(), scopes.join()),
    "user-claim": changed(old?.user_claim, user_claim),
    "groups-claim": changed(old?.groups_claim, groups_claim),
    "skip-check": skip_check,
  });
  const submit = async () => {
    const oidc = { issuer, label, client_id, ca_pem, scopes, user_claim, groups_claim, groups };
    await call("OidcSet", { body: { oidc, client_secret: isPublic ? "" : secret || undefined, skip_check } });
    toast("Saved the OIDC provider");
  };
  return (
    <FormDialog
      wide
      title={old ? "Edit the OIDC provider" : "Connect an OIDC provider"}
      action="Save"
      operation="OidcSet"
      options={<CheckField label="Save without a test" {...field("skip_check")} />}
      warning={old !== null && !isSameAccess && `With this change, the ${sessionsEnd()}`}
      command={withGroups(command, old?.groups, groups)}
      onSubmit={submit}
    >
      <RedirectUri />
      <FieldRow wide>
        <TextField label="Issuer" required placeholder="https://login.example.com/realms/it" {...field("issuer")} />
        <TextField label="Name on the sign-in page" placeholder="single sign-on" {...field("label")} />
      </FieldRow>
      <FieldRow wide>
        <TextField label="Client ID" required {...field("client_id")} />
        <TextField
          label="Client secret"
          secret
          autocomplete="new-password"
          disabled={isPublic}
          required={!keepsSecret}
          hint={keepsSecret && !isPublic && "Empty: keep the stored secret."}
          {...field("secret")}
        />
      </FieldRow>
      <CheckField label="Public client, without a secret" {...field("isPublic")} />
      <GroupsField {...field("groups")} />
      <Advanced>
        <FieldRow wide>
          <TextField label="Scopes" placeholder="profile, email" hint="In addition to openid." {...field("scopes")} />
          <TextField label="User claim" placeholder="Automatic" {...field("user_claim")} />
          <TextField label="Groups claim" placeholder="groups" {...field("groups_claim")} />
        </FieldRow>
        <AuthoritiesField {...field("ca_pem")} />
      </Advanced>
    </FormDialog>
  );
}
