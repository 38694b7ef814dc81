// The VM section: the list, or the page of one VM.
import type { PageProps } from "../lib/router";
import { lazy } from "../ui/lazy";
import { VmList } from "./vms/list";

const VmPage = lazy<{ name: string; tab: string }>(() => import("./vm/page"));

export default function Vms({ path: [name, tab = ""] }: PageProps) {
  return name ? <VmPage key={name} name={name} tab={tab} /> : <VmList />;
}
