// The vms section.
import { Page } from "../ui/layout";

export default function Vms() {
  return <Page title="Vms" />;
}
