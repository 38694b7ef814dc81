// The nodes section.
import { Page } from "../ui/layout";

export default function Nodes() {
  return <Page title="Nodes" />;
}
