// Keeps outdated states and measurements from being shown as current.
import { cluster, nodes, quorumLost, reachable } from "./state";
import type { Schema } from "./types";

type Node = Schema<"NodeView">;
type Placed = Pick<Schema<"VmView">, "node" | "state">;

/** Without a quorum, the serving node knows only its own state. While it is unreachable, nothing reports that state. */
export const isOutOfTouch = (node: string) =>
  node !== "" && (node === cluster.value?.node ? !reachable.value : quorumLost.value);

export function knownNode(node: Node): Node {
  if (!quorumLost.value && !isOutOfTouch(node.name)) return node;
  // The state of a link comes from the reports of both ends, which only a leader has.
  const links = node.links.map((link) => ({ ...link, state: "unknown", active: false }));
  return { ...node, leader: false, state: isOutOfTouch(node.name) ? "unknown" : node.state, links };
}

/** Whether the node's lease has expired. It then sends no reports, and accepts no VMs. */
export const isSilent = ({ state }: Node) => state === "lost" || state === "isolated";

export function knownVm<Vm extends Placed>(vm: Vm): Vm {
  return isOutOfTouch(vm.node) ? { ...vm, state: "unknown" } : vm;
}

export const isIsolated = (node: string) =>
  nodes.value.some(({ name, state }) => name === node && state === "isolated");

export const isNodeLoadKnown = (node: Node) => !isSilent(node) && !isOutOfTouch(node.name);

/** A frozen or lost VM, or one on an isolated node, still has the average from before. */
export const isVmLoadKnown = ({ node, state }: Placed) =>
  state !== "frozen" && state !== "lost" && !isOutOfTouch(node) && !isIsolated(node);
