// The backups section.
import { Page } from "../ui/layout";

export default function Backups() {
  return <Page title="Backups" />;
}
