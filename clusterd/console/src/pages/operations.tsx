// The operations section.
import { Page } from "../ui/layout";

export default function Operations() {
  return <Page title="Operations" />;
}
