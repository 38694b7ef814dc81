// The settings section.
import { Page } from "../ui/layout";

export default function Settings() {
  return <Page title="Settings" />;
}
