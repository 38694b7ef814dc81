// Notices, and what a page shows while it is loading, empty or has failed.
import { CircleAlert, CircleCheck, Inbox, Info, Lock, type LucideIcon, SearchX, TriangleAlert } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { ApiError } from "../api/client";
import type { Query } from "../api/query";
import { capitalize } from "../lib/format";
import { Button } from "./button";
import { Message } from "./message";

const NOTICE_ICONS = { ok: CircleCheck, info: Info, warn: TriangleAlert, bad: CircleAlert };

interface NoticeProps {
  tone: keyof typeof NOTICE_ICONS;
  title?: string;
  action?: ComponentChildren;
  children?: ComponentChildren;
}

export function Notice({ tone, title, action, children }: NoticeProps) {
  const Icon = NOTICE_ICONS[tone];
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <Icon />
      <div>
        {title && <strong>{title}</strong>}
        <Message>{children}</Message>
      </div>
      {action}
    </div>
  );
}

export function ErrorNotice({ error }: { error: Error }) {
  return (
    <Notice tone="bad">
      {capitalize(error.message)}
      {error instanceof ApiError && error.code && <code class="error-code">{error.code}</code>}
    </Notice>
  );
}

interface EmptyProps {
  icon?: LucideIcon;
  title: string;
  action?: ComponentChildren;
  children?: ComponentChildren;
}

export function Empty({ icon: Icon = Inbox, title, action, children }: EmptyProps) {
  return (
    <div class="empty">
      <span class="empty-icon">
        <Icon />
      </span>
      <strong>{title}</strong>
      {children && (
        <p>
          <Message>{children}</Message>
        </p>
      )}
      {action}
    </div>
  );
}

export function Loading() {
  return (
    <div class="loading" role="status" aria-label="Loading">
      <span />
      <span />
      <span />
    </div>
  );
}

export function ErrorState({ error, retry }: { error: Error; retry?: () => void }) {
  const status = error instanceof ApiError ? error.status : undefined;
  const message = capitalize(error.message);
  if (status === 403 || status === 404) {
    return (
      <Empty icon={status === 403 ? Lock : SearchX} title={status === 403 ? "Access denied" : "Not found"}>
        {message}
      </Empty>
    );
  }
  return (
    <div role="alert">
      <Empty
        icon={CircleAlert}
        title="Could not load this"
        action={retry && <Button onClick={retry}>Try again</Button>}
      >
        {message}
      </Empty>
    </div>
  );
}

/** Renders a query's data, or its loading or error state. */
export function Loaded<Data>({ query, children }: { query: Query<Data>; children: (data: Data) => ComponentChildren }) {
  if (query.data !== undefined) return <>{children(query.data)}</>;
  return query.error ? <ErrorState error={query.error} retry={query.reload} /> : <Loading />;
}
