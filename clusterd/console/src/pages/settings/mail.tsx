// The SMTP server and the recipients of alerts.
import { Mail as MailIcon, Pencil, Send, Trash2 } from "lucide-preact";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { list } from "../../lib/format";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { FieldRow, SelectField, TextField, useForm } from "../../ui/form";
import { Card, Properties } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { toast } from "../../ui/toast";
import { AuthoritiesField, describeAuthorities } from "../users/authorities";
import { authorityFlags, changed } from "../users/command";

type Settings = Schema<"MailSettings">;

const SECURITIES = [
  ["starttls", "STARTTLS"],
  ["tls", "TLS"],
  ["none", "None"],
] as const;
const DEFAULT_PORTS: Record<string, number | undefined> = { starttls: 587, tls: 465, none: 25 };

const sendTest = ({ recipients }: Settings) =>
  confirm({
    title: "Send a test mail",
    text: `The mail goes to ${list(recipients)}.`,
    action: "Send",
    operation: "MailTest",
    command: clusterctl("mail test"),
    run: () => call("MailTest"),
    done: "The server accepted the test mail",
  });

const remove = () =>
  confirm({
    title: "Stop sending mail",
    text: "The mail settings and the stored password are removed.",
    action: "Remove",
    danger: true,
    operation: "MailDelete",
    command: clusterctl("mail remove"),
    run: () => call("MailDelete"),
    done: "Removed the mail settings",
  });

export function Mail() {
  const query = useQuery("MailGet", {}, { on: ["mail."] });
  return <Loaded query={query}>{({ mail }) => (mail ? <Summary mail={mail} /> : <Unset />)}</Loaded>;
}

function Unset() {
  const add = (
    <Button variant="primary" operation="MailSet" onClick={() => openDialog(<EditDialog />)}>
      Set up mail
    </Button>
  );
  return (
    <Card flush>
      <Empty icon={MailIcon} title="No alerts by mail" action={add}>
        Get a mail when an alert is raised or resolved, and when the cluster loses its quorum.
      </Empty>
    </Card>
  );
}

function Summary({ mail }: { mail: Settings }) {
  const actions = (
    <>
      <Button small icon={Send} operation="MailTest" onClick={() => sendTest(mail)}>
        Send test mail
      </Button>
      <Button small icon={Pencil} operation="MailSet" onClick={() => openDialog(<EditDialog old={mail} />)}>
        Edit
      </Button>
      <Button small icon={Trash2} operation="MailDelete" onClick={remove}>
        Remove
      </Button>
    </>
  );
  return (
    <Card title="Alerts by mail" actions={actions}>
      <Properties
        items={{
          Recipients: list(mail.recipients),
          Sender: mail.sender,
          Server: `${mail.host}, port ${mail.port}`,
          Encryption: SECURITIES.find(([value]) => value === mail.security)?.[1],
          "Certificate authorities": mail.security !== "none" && describeAuthorities(mail.ca_pem),
          User: mail.user || "No authentication",
        }}
      />
    </Card>
  );
}

function EditDialog({ old }: { old?: Settings }) {
  const { values, field } = useForm({
    recipients: old?.recipients.join(", ") ?? "",
    sender: old?.sender ?? "",
    host: old?.host ?? "",
    security: old?.security ?? "starttls",
    port: old && old.port !== DEFAULT_PORTS[old.security] ? String(old.port) : "",
    user: old?.user ?? "",
    password: "",
    ca_pem: old?.ca_pem ?? "",
  });
  const { sender, host, security, password, ca_pem } = values;
  const isEncrypted = security !== "none";
  const user = isEncrypted ? values.user : "";
  const port = values.port.trim() ? Number(values.port) : (DEFAULT_PORTS[security] ?? 0);
  // Spaces separate addresses too, unless an address has a name.
  const recipients = values.recipients
    .split(values.recipients.includes("<") ? /[,;]/ : /[,;\s]/)
    .map((address) => address.trim())
    .filter(Boolean);
  // The cluster does not send a stored password to another server, or for another account.
  const keepsPassword =
    old?.host === host && old.port === port && old.security === security && old.ca_pem === ca_pem && old.user === user;
  const command = clusterctl("mail set", [], {
    host: changed(old?.host, host || "HOST"),
    security: changed(old?.security ?? "starttls", security),
    port: values.port.trim() || (old && old.port !== port && String(port)),
    ...authorityFlags(old?.ca_pem, ca_pem),
    user: changed(old?.user, user),
    "password-file": user && password && "-",
    from: changed(old?.sender, sender || "ADDRESS"),
    to: changed(old?.recipients.join(), recipients.join() || "ADDRESS"),
  });
  const submit = async () => {
    if (!Number.isInteger(port) || port < 1) throw new Error("The port must be a number from 1 to 65535.");
    const mail = { host, port, security, ca_pem, user, sender, recipients };
    await call("MailSet", { body: { mail, password: (user && password) || undefined } });
    toast("Saved the mail settings");
  };
  return (
    <FormDialog
      wide
      title={old ? "Edit the mail settings" : "Set up mail"}
      action="Save"
      operation="MailSet"
      command={command}
      onSubmit={submit}
    >
      <FieldRow wide>
        <TextField
          label="Recipients"
          required
          placeholder="ops@example.com, ann@example.com"
          {...field("recipients")}
        />
        <TextField label="Sender" required placeholder="baton@example.com" {...field("sender")} />
      </FieldRow>
      <FieldRow>
        <TextField label="SMTP server" required placeholder="smtp.example.com" {...field("host")} />
        <SelectField label="Encryption" options={SECURITIES} {...field("security")} />
        <TextField label="Port" placeholder={String(DEFAULT_PORTS[security])} {...field("port")} />
      </FieldRow>
      {isEncrypted && (
        <>
          <FieldRow wide>
            <TextField label="User" hint="Empty: no authentication." {...field("user")} />
            <TextField
              label="Password"
              secret
              autocomplete="new-password"
              disabled={!user}
              required={!keepsPassword}
              hint={user !== "" && keepsPassword && "Empty: keep the stored password."}
              {...field("password")}
            />
          </FieldRow>
          <AuthoritiesField {...field("ca_pem")} />
        </>
      )}
    </FormDialog>
  );
}
