// Builds the `clusterctl auth … set` commands, which change only the settings that they name.
import type { Schema } from "../../api/types";
import { shellQuote } from "../../lib/command";

type Group = Schema<"GroupAccess">;

/** A flag's value if it has changed. In a list, an empty value is not omitted, and so restores the default. */
export const changed = (old: string | undefined, value: string) => (value === (old ?? "") ? [] : [value]);

export function authorityFlags(old: string | undefined, pem: string) {
  return pem === (old ?? "") ? {} : { "ca-file": pem.trim() && "CA.pem", "system-ca": !pem.trim() };
}

/** Appends the flags that turn the old groups into the new ones. */
export function withGroups(command: string, old: readonly Group[] = [], groups: readonly Group[]): string {
  const removed = old.filter(({ group }) => !groups.some((kept) => kept.group === group));
  const words = removed.flatMap(({ group }) => ["--remove-group", group]);
  for (const { group, role, tags } of groups) {
    const before = old.find((known) => known.group === group);
    const name = group || "GROUP";
    if (before?.role !== role) words.push(`--${role}-group`, name);
    if (tags.join() === (before?.tags.join() ?? "")) continue;
    words.push(...(tags.length > 0 ? ["--group-tags", name, tags.join()] : ["--clear-group-tags", name]));
  }
  return [command, ...words.map(shellQuote)].join(" ");
}
