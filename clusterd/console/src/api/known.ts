// Keeps outdated states and measurements from being shown as current.
import { cluster, quorumLost } from "./state";
import type { Schema } from "./types";

type Node = Schema<"NodeView">;
type Placed = Pick<Schema<"VmView">, "node" | "state">;

/** Without a quorum, the serving node knows only its own state. */
export const isOutOfTouch = (node: string) => quorumLost.value && node !== "" && node !== cluster.value?.node;

export function knownNode(node: Node): Node {
  if (!quorumLost.value) return node;
  return { ...node, leader: false, state: isOutOfTouch(node.name) ? "unknown" : node.state };
}

export function knownVm<Vm extends Placed>(vm: Vm): Vm {
  return isOutOfTouch(vm.node) ? { ...vm, state: "unknown" } : vm;
}

export const isNodeLoadKnown = ({ name, state }: Node) => state !== "lost" && !isOutOfTouch(name);

/** A frozen or lost VM still has the average from before. */
export const isVmLoadKnown = ({ node, state }: Placed) => state !== "frozen" && state !== "lost" && !isOutOfTouch(node);
