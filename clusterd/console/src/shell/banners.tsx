// Warns on every page when the data shown may be out of date, and links to the consoles of other nodes.
import { OctagonAlert, Unplug } from "lucide-preact";
import { Fragment } from "preact";
import { isSilent } from "../api/known";
import { answeredAt, cluster, nodes, quorumLost, reachable } from "../api/state";
import { dateTime } from "../lib/format";
import { href, route } from "../lib/router";

/** Keeps the banner short in a large cluster. */
const CONSOLES_SHOWN = 5;

export function Banners() {
  const node = cluster.value?.node ?? location.hostname;
  if (!reachable.value) {
    const since = answeredAt.value;
    return (
      <p class="banner warn" role="alert">
        <Unplug />
        <span>
          <strong>Node {node} is unreachable.</strong> The data shown is stale: it was last updated on{" "}
          <time dateTime={since}>{dateTime(since)}</time>. Reconnecting… <OtherConsoles />
        </span>
      </p>
    );
  }
  if (!quorumLost.value) return null;
  return (
    <p class="banner bad" role="alert">
      <OctagonAlert />
      <span>
        <strong>No quorum: the console is read-only.</strong> Node {node} cannot reach a majority of the voters, and
        shows the last known state. VMs with a storage lease keep running. <a href={href("ha")}>Other VMs</a> pause
        until the quorum returns, unless failover is disarmed. <OtherConsoles />
      </span>
    </p>
  );
}

/** Links to the current page on other nodes. Only a node's API address serves the console; its other links do not. */
function OtherConsoles() {
  const others = nodes.value
    .filter(({ name, state }) => name !== cluster.value?.node && state !== "joining")
    .toSorted((a, b) => Number(isSilent(a)) - Number(isSilent(b)))
    .slice(0, CONSOLES_SHOWN);
  if (others.length === 0) return null;
  const { segments, query } = route.value;
  const page = href(...segments) + (query.size > 0 ? `?${query.toString()}` : "");
  return (
    <>
      Open the console on{" "}
      {others.map(({ name, address }, index) => (
        <Fragment key={name}>
          {index > 0 && (index === others.length - 1 ? " or " : ", ")}
          <a href={`https://${address}/${page}`} title={address}>
            {name}
          </a>
        </Fragment>
      ))}
      .
    </>
  );
}
