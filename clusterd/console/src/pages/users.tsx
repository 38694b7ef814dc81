// Who can sign in: local users, a directory and an OIDC provider.
import { href, type PageProps } from "../lib/router";
import { Page, Tabs } from "../ui/layout";
import { Directory } from "./users/directory";
import { LocalUsers } from "./users/local";
import { Oidc } from "./users/oidc";

const LOCAL = { title: "Local users", target: href("users"), View: LocalUsers };
const VIEWS = [
  LOCAL,
  { title: "Directory", target: href("users", "directory"), View: Directory },
  { title: "OIDC", target: href("users", "oidc"), View: Oidc },
];

export default function Users({ path }: PageProps) {
  const { target, View } = VIEWS.find(({ target }) => target === href("users", ...path)) ?? LOCAL;
  return (
    <Page title="Users and sign-in" description="Accounts and sign-in settings apply to all nodes.">
      <Tabs tabs={VIEWS.map(({ title, target }) => [title, target])} current={target} />
      <View />
    </Page>
  );
}
