// The audit section.
import { Page } from "../ui/layout";

export default function Audit() {
  return <Page title="Audit" />;
}
