// The storage section.
import { Page } from "../ui/layout";

export default function Storage() {
  return <Page title="Storage" />;
}
