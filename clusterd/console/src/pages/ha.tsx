// The ha section.
import { Page } from "../ui/layout";

export default function Ha() {
  return <Page title="Ha" />;
}
