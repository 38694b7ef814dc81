// Builds the clusterctl command that is equivalent to a dialog.

type Flag = string | number | boolean | readonly string[] | null | undefined;

export function shellQuote(word: string): string {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
}

/**
 * `clusterctl("vm start", ["web"], { on: "n2" })` is `clusterctl vm start web --on n2`.
 *
 * A flag is omitted if it is empty, unset or false, stands alone if it is true, and is repeated for a list.
 */
export function clusterctl(verb: string, operands: readonly string[] = [], flags: Record<string, Flag> = {}): string {
  const options = Object.entries(flags).flatMap(([name, value]) => {
    if (value === true) return [`--${name}`];
    if (value === false || value === "" || value === null || value === undefined) return [];
    return [value].flat().map((item) => `--${name} ${shellQuote(String(item))}`);
  });
  return ["clusterctl", verb, ...operands.map(shellQuote), ...options].join(" ");
}

/** A command keeps the value of an omitted flag, so this names the flags that were set in `before` and no longer are. */
export function withCleared(flags: Record<string, Flag>, before: Record<string, Flag>): Record<string, Flag> {
  const isSet = (value: Flag) => [value].flat().some(Boolean);
  const entries = Object.entries(flags).map(([name, value]): [string, Flag] => {
    if (isSet(value) || !isSet(before[name])) return [name, value];
    if (before[name] === true) return [`${name}=false`, true];
    return [name, typeof before[name] === "number" ? 0 : [""]];
  });
  return Object.fromEntries(entries);
}
