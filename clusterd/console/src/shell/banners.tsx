// Warns on every page when the data shown may be out of date, and links to the consoles of other nodes.
import { OctagonAlert, Unplug } from "lucide-preact";
import { Fragment } from "preact";
import { isSilent } from "../api/known";
import { answeredAt, behindProxy, cluster, handover, nodes, quorumLost, reachable } from "../api/state";
import { dateTime } from "../lib/format";
import { href, route, withQuery } from "../lib/router";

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
          <strong>{behindProxy.value ? "The proxy cannot reach a node." : `Node ${node} is unreachable.`}</strong> The
          data shown is stale: it was last updated on <time dateTime={since}>{dateTime(since)}</time>. Reconnecting…{" "}
          {!behindProxy.value && <OtherConsoles />}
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

/** Links to the current page on other nodes. The handover code continues the session there. */
function OtherConsoles() {
  const isDown = (name: string) => nodes.value.some((node) => node.name === name && isSilent(node));
  const others = (handover.value?.nodes ?? [])
    .filter(({ name }) => name !== cluster.value?.node)
    .toSorted((a, b) => Number(isDown(a.name)) - Number(isDown(b.name)))
    .slice(0, CONSOLES_SHOWN);
  if (others.length === 0) return null;
  const { segments, query } = route.value;
  const page = withQuery(href(...segments), query);
  const code = handover.value?.code;
  const target = code ? withQuery(href("sign-in"), new URLSearchParams({ code, next: page.slice(1) })) : page;
  return (
    <>
      Continue on{" "}
      {others.map(({ name, url }, index) => (
        <Fragment key={name}>
          {index > 0 && (index === others.length - 1 ? " or " : ", ")}
          <a href={new URL(`/${target}`, url).href} title={url}>
            {name}
          </a>
        </Fragment>
      ))}
      .
    </>
  );
}
