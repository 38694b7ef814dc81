// Warns on every page when the data shown may be out of date.
import { OctagonAlert, Unplug } from "lucide-preact";
import { cluster, quorumLost, reachable } from "../api/state";

export function Banners() {
  const node = cluster.value?.node ?? location.hostname;
  if (!reachable.value) {
    return (
      <p class="banner warn" role="alert">
        <Unplug />
        <span>
          <strong>Node {node} is unreachable.</strong> Reconnecting… The data shown may be out of date. Every other node
          serves this console too.
        </span>
      </p>
    );
  }
  if (!quorumLost.value) return null;
  return (
    <p class="banner bad" role="alert">
      <OctagonAlert />
      <span>
        <strong>No quorum: the console is read-only.</strong> Node {node} cannot reach a majority of the voters. VMs on
        nodes without a quorum pause until it returns, unless failover is disarmed. The data shown is the last known
        state.
      </span>
    </p>
  );
}
