// The parts of a page: its header, tabs, cards, key figures and lists of properties.
import { ChevronRight } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useId, useRef } from "preact/hooks";
import { cluster } from "../api/state";
import { NONE } from "../lib/format";
import type { Tone } from "./badge";
import { Message } from "./message";

interface PageProps {
  title: string;
  /** The text and target of the link to the page above. */
  parent?: readonly [string, string];
  badge?: ComponentChildren;
  description?: ComponentChildren;
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

export function Page({ title, parent, badge, description, actions, children }: PageProps) {
  const clusterName = cluster.value?.name;
  useEffect(() => {
    document.title = [title, clusterName, "Baton"].filter(Boolean).join(" · ");
  }, [title, clusterName]);
  return (
    <div class="page">
      <div class="page-header">
        <div>
          <div class="page-title">
            {parent && (
              <>
                <a href={parent[1]}>{parent[0]}</a>
                <ChevronRight />
              </>
            )}
            <h1>{title}</h1>
            {badge}
          </div>
          {description && <p class="muted">{description}</p>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </div>
      {children}
    </div>
  );
}

/** Links to the views of a page. Each tab is its text and its target. */
export function Tabs({ tabs, current }: { tabs: readonly (readonly [string, string])[]; current: string }) {
  const nav = useRef<HTMLElement>(null);
  // In a narrow window, the current tab may be beyond the edge.
  useEffect(() => {
    const tab = nav.current?.querySelector<HTMLElement>("[aria-current]");
    if (tab) nav.current?.scrollTo({ left: tab.offsetLeft - (nav.current.clientWidth - tab.offsetWidth) / 2 });
  }, [current]);
  return (
    <nav ref={nav} class="tabs" aria-label="Views">
      {tabs.map(([text, target]) => (
        <a key={target} href={target} aria-current={target === current ? "page" : undefined}>
          {text}
        </a>
      ))}
    </nav>
  );
}

interface CardProps {
  title?: string;
  description?: ComponentChildren;
  actions?: ComponentChildren;
  /** The contents reach the edges, as a table should. */
  flush?: boolean;
  children?: ComponentChildren;
}

export function Card({ title, description, actions, flush, children }: CardProps) {
  const id = useId();
  return (
    <section class="card" aria-labelledby={title && id}>
      {(title ?? actions) && (
        <header>
          {title && (
            <div>
              <h2 id={id}>{title}</h2>
              {description && <p class="muted">{description}</p>}
            </div>
          )}
          {actions && <div class="row">{actions}</div>}
        </header>
      )}
      <div class={flush ? "card-flush" : "card-body"}>{children}</div>
    </section>
  );
}

interface StatProps {
  label: string;
  value: ComponentChildren;
  tone?: Tone;
  children?: ComponentChildren;
}

/** A key figure. Place several in `<div class="stats">`. */
export function Stat({ label, value, tone, children }: StatProps) {
  return (
    <div class={`stat ${tone ?? ""}`} role="group" aria-label={label}>
      <span class="stat-label">{label}</span>
      <span class="stat-value">{value}</span>
      {children && <div class="stat-detail">{children}</div>}
    </div>
  );
}

/** Names and values. A value that is `false`, `null` or `undefined` omits its row. */
export function Properties({ items }: { items: Record<string, ComponentChildren> }) {
  return (
    <dl class="properties">
      {Object.entries(items)
        .filter(([, value]) => value !== false && value !== null && value !== undefined)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value === "" ? NONE : <Message>{value}</Message>}</dd>
          </div>
        ))}
    </dl>
  );
}
