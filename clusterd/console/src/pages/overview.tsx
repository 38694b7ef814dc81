// The overview section.
import { Page } from "../ui/layout";

export default function Overview() {
  return <Page title="Overview" />;
}
