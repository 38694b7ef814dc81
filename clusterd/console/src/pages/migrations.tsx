// The migrations section.
import { Page } from "../ui/layout";

export default function Migrations() {
  return <Page title="Migrations" />;
}
