// Formats sizes, durations, times and counts for display.

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
export const MIB = 1024 ** 2;

/** Shown in place of a value that is unset. */
export const NONE = "–";

const rounded = (value: number) => String(Number(value.toFixed(value < 100 ? 1 : 0)));

export function bytes(value: number): string {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), BYTE_UNITS.length - 1);
  return `${rounded(value / 1024 ** power)} ${BYTE_UNITS[power] ?? ""}`;
}

export const mebibytes = (value: number) => bytes(value * MIB);
export const rate = (bytesPerSecond: number) => `${bytes(bytesPerSecond)}/s`;
export const percent = (fraction: number) => `${Math.round(fraction * 100)}%`;
export const number = (value: number) => value.toLocaleString("en-US");

/** "1 VM" or "2 VMs". */
export const count = (value: number, noun: string, plural = `${noun}s`) =>
  `${number(value)} ${value === 1 ? noun : plural}`;

export function duration(ms: number): string {
  if (ms > 0 && ms < 1) return `${Math.round(ms * 1000)} µs`;
  if (ms < 1000) return `${rounded(ms)} ms`;
  if (ms < 60_000) return `${rounded(ms / 1000)} s`;
  const both = (small: number, per: number, largeUnit: string, smallUnit: string) =>
    `${Math.floor(small / per)} ${largeUnit}${small % per ? ` ${small % per} ${smallUnit}` : ""}`;
  if (ms < 3_600_000) return both(Math.round(ms / 1000), 60, "min", "s");
  if (ms < 86_400_000) return both(Math.round(ms / 60_000), 60, "h", "min");
  return both(Math.round(ms / 3_600_000), 24, "d", "h");
}

export const microseconds = (us: number) => duration(us / 1000);

const DATE_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** An RFC 3339 time in the browser's time zone. */
export const dateTime = (at: string | null) => (at ? DATE_TIME.format(new Date(at)) : NONE);

/** "5 min ago" or "in 2 h". */
export function relative(at: string | null, now = Date.now()): string {
  if (!at) return NONE;
  const ahead = (Date.parse(at) - now) / 1000;
  const seconds = Math.abs(ahead);
  if (seconds < 10) return "just now";
  let text = count(Math.round(seconds / 86_400), "day");
  if (seconds < 60) text = `${Math.floor(seconds)} s`;
  else if (seconds < 3600) text = `${Math.floor(seconds / 60)} min`;
  else if (seconds < 172_800) text = `${Math.round(seconds / 3600)} h`;
  return ahead > 0 ? `in ${text}` : `${text} ago`;
}

const upperFirst = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

const OPENING_WORD =
  /^(?:an?|the|this|that|these|there|its?|no|not|nothing|only|all|every|one|if|after|without|from|too|failover|sign-in|cannot|could|based|cancelled|created|keep)[ ,:]/;

/** Capitalizes a sentence from the server, unless it may begin with a name: the node `n1` is not "N1". */
export const capitalize = (text: string) => (OPENING_WORD.test(text) ? upperFirst(text) : text);

/** Converts an API word such as `cut-over` to "Cut over". */
export const label = (word: string) => upperFirst(word.replace(/[-_]/g, " "));

export const list = (items: readonly string[], empty = NONE) => items.join(", ") || empty;

/** The entries of a map, as `KEY=VALUE`. */
export const pairs = (map: Record<string, string>) => Object.entries(map).map(([key, value]) => `${key}=${value}`);
