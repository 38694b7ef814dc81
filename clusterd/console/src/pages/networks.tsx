// The networks section.
import { Page } from "../ui/layout";

export default function Networks() {
  return <Page title="Networks" />;
}
