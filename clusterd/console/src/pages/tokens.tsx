// The tokens section.
import { Page } from "../ui/layout";

export default function Tokens() {
  return <Page title="Tokens" />;
}
