// Small indicators: badges, tags, meters, times and links to objects.
import { signal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { dateTime, label, NONE, percent, relative } from "../lib/format";
import { objectHref } from "../lib/router";

export type Tone = "ok" | "info" | "warn" | "bad" | "neutral";

/** The color of each state word of the API. Others are neutral. */
const STATES: Record<Exclude<Tone, "neutral">, string> = {
  ok: "up running healthy ok succeeded cut-over current online restarts",
  info: "starting stopping migrating migrates active joining draining invited exported queued copying switching",
  warn: "waiting impaired suspect isolated partial unstable cordoned drained leaving frozen paused held read-only warn warning incomplete preempted aborted stalled",
  bad: "lost quarantined failed refused unreachable error impossible not-found down overdue",
};
const TONES = new Map(
  Object.entries(STATES).flatMap(([tone, words]) => words.split(" ").map((word) => [word, tone as Tone] as const)),
);

export const toneOf = (state: string): Tone => TONES.get(state) ?? "neutral";

export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ComponentChildren }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export const FROZEN = "Paused because it has neither a node lease nor a storage lease.";

/** The state of a VM, node, link, volume, migration or operation. */
export function StateBadge({ state, tone = toneOf(state) }: { state: string; tone?: Tone }) {
  return <span class={`badge state ${tone}`}>{label(state)}</span>;
}

const VM_STATE_HINTS: Record<string, string | undefined> = {
  frozen: FROZEN,
  refused: "Paused because the storage rejects its writes. Another node may own it now.",
};

export function VmStateBadge({ state, impaired }: { state: string; impaired: string | null }) {
  return (
    <span title={impaired ?? VM_STATE_HINTS[state]}>
      <StateBadge state={impaired && state === "running" ? "impaired" : state} />
    </span>
  );
}

/** Shown in place of a measurement that is out of date. */
export function Unknown() {
  return <span class="muted">Unknown</span>;
}

export function Tags({ tags }: { tags: readonly string[] }) {
  if (tags.length === 0) return <span class="muted">{NONE}</span>;
  return (
    <span class="tags">
      {tags.map((tag) => (
        <span key={tag} class="tag">
          {tag}
        </span>
      ))}
    </span>
  );
}

const WARN_FROM = 0.8;
const BAD_FROM = 0.95;

interface MeterProps {
  /** The accessible name. */
  label: string;
  value: number;
  max: number;
  /** The text beside the bar. Default: the percentage. */
  text?: string;
  /** It shows progress, so a full bar is no warning. */
  progress?: boolean;
}

export function Meter({ label, value, max, text, progress }: MeterProps) {
  const fraction = max > 0 ? Math.min(Math.max(value / max, 0), 1) : 0;
  let tone = "";
  if (!progress && fraction >= WARN_FROM) tone = fraction >= BAD_FROM ? "bad" : "warn";
  const shown = text ?? percent(fraction);
  const values = { "aria-label": label, "aria-valuenow": Math.round(fraction * 100) };
  const bar = <span style={{ width: `${fraction * 100}%` }} />;
  return (
    <span class={`meter ${tone}`}>
      <span class="meter-track" role={progress ? "progressbar" : "meter"} {...values}>
        {bar}
      </span>
      {shown && <span class={text ? "meter-text long" : "meter-text"}>{shown}</span>}
    </span>
  );
}

const CLOCK_TICK_MS = 5000;
const tick = signal(0);
setInterval(() => tick.value++, CLOCK_TICK_MS);

/** A relative time that stays current, with the exact time as its tooltip. */
export function Time({ at }: { at: string | null }) {
  if (!at) return <span class="muted">{NONE}</span>;
  return (
    <time dateTime={at} title={dateTime(at)} data-tick={tick.value}>
      {relative(at)}
    </time>
  );
}

/** Links to the page of a VM, node, volume or migration. */
export function ObjectLink({ kind, name }: { kind: string; name: string }) {
  if (!name) return <span class="muted">{NONE}</span>;
  const target = objectHref(`${kind}/${name}`);
  return target ? <a href={target}>{name}</a> : <span>{name}</span>;
}
