// The rules section.
import { Page } from "../ui/layout";

export default function Rules() {
  return <Page title="Rules" />;
}
