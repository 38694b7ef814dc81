// The remotes section.
import { Page } from "../ui/layout";

export default function Remotes() {
  return <Page title="Remotes" />;
}
