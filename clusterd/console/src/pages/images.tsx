// The images section.
import { Page } from "../ui/layout";

export default function Images() {
  return <Page title="Images" />;
}
