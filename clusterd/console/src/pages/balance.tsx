// The balance section.
import { Page } from "../ui/layout";

export default function Balance() {
  return <Page title="Balance" />;
}
