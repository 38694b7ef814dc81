// The main navigation. In a narrow window, it is a drawer.
import { cluster } from "../api/state";
import { href } from "../lib/router";
import logo from "./logo.svg?no-inline";
import { GROUPS } from "./sections";

/** A longer count would wrap the title beside it. */
const COMPACT = new Intl.NumberFormat("en-US", { notation: "compact" });

export const SIDEBAR_ID = "sidebar";

export function Sidebar({ current }: { current: string }) {
  const status = cluster.value;
  const counts: Record<string, number | undefined> = {
    vms: status?.vms_all,
    nodes: status?.nodes_all,
    migrations: status && status.migrations_active + status.migrations_queued,
  };
  return (
    <nav
      id={SIDEBAR_ID}
      class="sidebar"
      aria-label="Main"
      popover="auto"
      onClick={(event) => event.currentTarget.togglePopover(false)}
    >
      <div class="brand">
        <img src={logo} alt="" width={30} height={30} />
        <div>
          <strong>Baton</strong>
          <span>{status?.name}</span>
        </div>
      </div>
      {Object.entries(GROUPS).map(([heading, sections]) => (
        <div key={heading} class="sidebar-group">
          {heading && <span class="sidebar-heading">{heading}</span>}
          {sections.map(({ path, title, icon: Icon }) => (
            <a key={path} href={href(path)} aria-current={path === current ? "page" : undefined}>
              <Icon />
              {title}
              {!!counts[path] && <small aria-hidden="true">{COMPACT.format(counts[path])}</small>}
            </a>
          ))}
        </div>
      ))}
      {status && (
        <p class="sidebar-footer">
          Version {status.version} on {status.node}
          <a href="/third-party-licenses.txt" target="_blank">
            Third-party licenses
          </a>
        </p>
      )}
    </nav>
  );
}
