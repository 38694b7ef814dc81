// The events section.
import { Page } from "../ui/layout";

export default function Events() {
  return <Page title="Events" />;
}
