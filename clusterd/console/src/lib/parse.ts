// Parses what users type into forms. Sizes and durations are written as for clusterctl.

const SECONDS: Record<string, number> = { "": 1, s: 1, m: 60, h: 3600, d: 86_400 };

/** Returns the bytes of a size such as `512M`, `4G` or `1.5 TiB`, or `undefined`. A unit is required. */
export function parseSize(text: string): number | undefined {
  const [, amount, unit] = /^(\d+(?:\.\d+)?)\s*([KMGT])(?:i?B)?$/i.exec(text.trim()) ?? [];
  if (!amount || !unit) return undefined;
  return Math.round(Number(amount) * 1024 ** ("KMGT".indexOf(unit.toUpperCase()) + 1));
}

/** Writes bytes exactly, in the largest unit that divides them, for a form or a command. */
export function sizeText(bytes: number): string {
  const power = [4, 3, 2, 1].find((power) => bytes > 0 && bytes % 1024 ** power === 0);
  return power ? `${bytes / 1024 ** power}${"KMGT".charAt(power - 1)}` : String(bytes);
}

/** Returns the seconds of a duration such as `90`, `10m`, `2h` or `30d`, or `undefined`. */
export function parseDuration(text: string): number | undefined {
  const [, amount, unit = ""] = /^(\d+)\s*([smhd]?)$/.exec(text.trim()) ?? [];
  return amount ? Number(amount) * (SECONDS[unit] ?? 1) : undefined;
}

/** Writes seconds exactly, in the largest unit that divides them. */
export function durationText(seconds: number): string {
  const [unit, size] = Object.entries(SECONDS).findLast(([, size]) => seconds % size === 0) ?? ["s", 1];
  return `${seconds / size}${unit}`;
}

/** Splits at commas and spaces. */
export const parseList = (text: string) => text.split(/[\s,]+/).filter(Boolean);

/** Parses `KEY=VALUE` pairs that are separated by commas or spaces, or returns `undefined`. */
export function parsePairs(text: string): Record<string, string> | undefined {
  const entries = parseList(text).map((pair) => /^([^=]+)=(.*)$/.exec(pair)?.slice(1));
  return entries.every((entry) => entry !== undefined)
    ? (Object.fromEntries(entries) as Record<string, string>)
    : undefined;
}
