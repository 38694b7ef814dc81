// The names of existing objects, as options for forms.
import { ONCE, useQuery } from "./query";

/** The nodes that can run VMs. */
export function useNodeNames(): string[] {
  const nodes = useQuery("NodeList", {}, ONCE).data?.nodes ?? [];
  return nodes.filter(({ role }) => role !== "witness").map(({ name }) => name);
}

export function useVolumeNames(): string[] {
  return (useQuery("VolumeList", {}, ONCE).data?.volumes ?? []).map(({ name }) => name);
}

/** The remotes whose pairing is complete. */
export function useRemoteNames(): string[] {
  const remotes = useQuery("RemoteList", { query: { local_only: true } }, ONCE).data?.remotes ?? [];
  return remotes.filter(({ state }) => state !== "invited").map(({ name }) => name);
}
