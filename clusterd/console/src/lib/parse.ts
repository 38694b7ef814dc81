// Parses what users type into forms. Quantities follow clusterctl: see support/user-text/tests/examples.json.

const SECONDS = { s: 1, m: 60, h: 3600, d: 86_400 };
const MIB = 1 << 20;
const SECTOR_BYTES = 512;

/** The spellings of each unit of time, and its length in milliseconds. */
const TIME_UNITS: [RegExp, bigint][] = [
  [/^ms$/i, 1n],
  [/^(s|secs?|seconds?)$/i, 1000n],
  [/^(m|mins?|minutes?)$/i, 60_000n],
  [/^(h|hrs?|hours?)$/i, 3_600_000n],
  [/^(d|days?)$/i, 86_400_000n],
  [/^(w|weeks?)$/i, 604_800_000n],
  [/^(y|years?)$/i, 31_536_000_000n],
];

/** Multiplies a decimal number exactly, and rounds down. */
function times(decimal: string, factor: bigint): bigint {
  const [whole = "", fraction = ""] = decimal.split(".");
  return (BigInt(whole + fraction) * factor) / 10n ** BigInt(fraction.length);
}

const exact = (value: bigint) => (value <= Number.MAX_SAFE_INTEGER ? Number(value) : undefined);
const wholeNumber = (text: string) => (/^\s*\+?\d+\s*$/.test(text) ? exact(BigInt(text)) : undefined);

/** Returns the bytes of a size, or `undefined`. `G`, `Gi` and `GiB` are binary, `GB` is decimal, no unit is bytes. */
export function parseSize(text: string): number | undefined {
  const size = text.trim().toLowerCase();
  const [, amount, prefix, suffix] = /^(\d+(?:\.\d{1,18})?)\s*(?:b?|([kmgtp])(i?b?))$/.exec(size) ?? [];
  if (!amount) return undefined;
  const power = prefix ? "kmgtp".indexOf(prefix) + 1 : 0;
  return exact(times(amount, (suffix === "b" ? 1000n : 1024n) ** BigInt(power)));
}

/** Returns the bytes of a disk, rounded up to whole sectors, or `undefined`. */
export function parseDiskSize(text: string): number | undefined {
  const bytes = parseSize(text);
  return bytes && Math.ceil(bytes / SECTOR_BYTES) * SECTOR_BYTES;
}

/** Returns a size in MiB, rounded up, or `undefined`. A plain whole number is MiB. */
export function parseMemory(text: string): number | undefined {
  const [plain, bytes] = [wholeNumber(text), parseSize(text)];
  if (plain !== undefined || !bytes) return plain ?? bytes;
  const isMistake = bytes < MIB || (!/[a-z]/i.test(text) && bytes % MIB !== 0);
  return isMistake ? undefined : Math.ceil(bytes / MIB);
}

/** Returns the bytes per second of a rate such as `50MB/s` or `100Mbit/s`, or `undefined`. `off` is 0. */
export function parseRate(text: string): number | undefined {
  const rate = text.trim();
  if (/^(off|none|auto|never|unlimited)$/i.test(rate)) return 0;
  // `Mb/s` is bits, but `mb/s` is how people type `MB/s`.
  const amount = (/^(.*)bits?(?:\/s)?$/i.exec(rate) ?? /^(.*[KMG])b\/s$/.exec(rate) ?? /^(.*)bps$/.exec(rate))?.[1];
  if (amount === undefined) return parseSize(rate.replace(/(\/[sS]|ps)$/, ""));
  const bits = parseSize(`${amount}B`);
  return bits && Math.ceil(bits / 8);
}

function parseMibRate(text: string): number | undefined {
  const amount = text.replace(/\/s\s*$/, "");
  if (!/[a-z]/i.test(amount)) return wholeNumber(amount);
  // As in `cluster set`, `Mb/s` is bytes here.
  const bytes = parseSize(amount) ?? parseRate(text);
  return bytes && (bytes < MIB ? undefined : Math.ceil(bytes / MIB));
}

/** Writes bytes exactly, in the largest unit that divides them, for a form or a command. */
export function sizeText(bytes: number): string {
  const power = [4, 3, 2, 1].find((power) => bytes > 0 && bytes % 1024 ** power === 0);
  return power ? `${bytes / 1024 ** power}${"KMGT".charAt(power - 1)}` : String(bytes);
}

/** Returns the whole seconds of a duration such as `90s`, `1h30m` or `2w`, or `undefined`. Its units must decrease. */
export const parseDuration = (text: string) => parseTime(text, 1000n);

function parseTime(text: string, unitMs: bigint): number | undefined {
  let rest = text.trim().replace(/^\+/, "");
  let [sum, previous] = [0n, 1n << 64n];
  do {
    const [part = "", amount, unit = ""] = /^(\d+(?:\.\d{1,18})?)\s*([a-z]+)\s*/i.exec(rest) ?? [];
    const length = TIME_UNITS.find(([spellings]) => spellings.test(unit))?.[1];
    // `M` means months to systemd, and minutes to other programs.
    if (!amount || !length || unit === "M" || length >= previous) return undefined;
    [sum, previous, rest] = [sum + times(amount, length), length, rest.slice(part.length)];
  } while (rest);
  return sum % unitMs === 0n ? exact(sum / unitMs) : undefined;
}

const UNITS: Record<string, (text: string) => number | undefined> = {
  ms: (text) => parseTime(text, 1n),
  s: parseDuration,
  h: (text) => parseTime(text, 3_600_000n),
  MiB: parseMemory,
  "MiB/s": parseMibRate,
  "%": (text) => wholeNumber(text.replace(/%\s*$/, "")),
};

/** Returns a whole number of `unit`, or `undefined`. The text is a plain number, or has any unit of the same kind. */
export const parseIn = (unit: string, text: string) => wholeNumber(text) ?? UNITS[unit]?.(text);

/** Returns the seconds of a timeout from one second to one day, or `undefined`. A plain number is seconds. */
export function parseTimeout(text: string): number | undefined {
  const seconds = wholeNumber(text) ?? parseDuration(text);
  return seconds && seconds <= SECONDS.d ? seconds : undefined;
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
