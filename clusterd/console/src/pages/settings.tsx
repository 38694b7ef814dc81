// The cluster's settings, certificates, version and state backups.
import { href, type PageProps } from "../lib/router";
import { Page, Tabs } from "../ui/layout";
import { Certificates } from "./settings/certificates";
import { Mail } from "./settings/mail";
import { StateBackups } from "./settings/state-backups";
import { Upgrade } from "./settings/upgrade";
import { Values } from "./settings/values";

const GENERAL = { title: "General", target: href("settings"), View: Values };
const VIEWS = [
  GENERAL,
  { title: "Mail", target: href("settings", "mail"), View: Mail },
  { title: "Certificates", target: href("settings", "certificates"), View: Certificates },
  { title: "Upgrade", target: href("settings", "upgrade"), View: Upgrade },
  { title: "Cluster backups", target: href("settings", "backups"), View: StateBackups },
];

export default function Settings({ path }: PageProps) {
  const { target, View } = VIEWS.find(({ target }) => target === href("settings", ...path)) ?? GENERAL;
  return (
    <Page title="Settings" description="Changes apply to all nodes, without a restart.">
      <Tabs tabs={VIEWS.map(({ title, target }) => [title, target])} current={target} />
      <View />
    </Page>
  );
}
