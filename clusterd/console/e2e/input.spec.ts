// The forms read sizes and durations as clusterctl and the server do. These cases need no browser.

import { readFileSync } from "node:fs";

import { expect, test } from "@playwright/test";

import {
  parseDiskSize,
  parseDuration,
  parseIn,
  parseMemory,
  parseRate,
  parseSize,
  parseTimeout,
} from "../src/lib/parse.ts";

const table = new URL("../../../support/user-text/tests/examples.json", import.meta.url);
const examples = JSON.parse(readFileSync(table, "utf8")) as Record<string, [string, number | null][]>;

const parsers = {
  sizes: parseSize,
  memory: parseMemory,
  disk_sizes: parseDiskSize,
  durations: parseDuration,
  rates: parseRate,
  mib_rates: (text: string) => parseIn("MiB/s", text),
  milliseconds: (text: string) => parseIn("ms", text),
  hours: (text: string) => parseIn("h", text),
  percentages: (text: string) => parseIn("%", text),
  timeouts: parseTimeout,
};

for (const [kind, parse] of Object.entries(parsers)) {
  test(`${kind} match the shared examples`, () => {
    const verdicts = (examples[kind] ?? []).map(([text]) => [text, parse(text) ?? null]);
    expect(verdicts).toEqual(examples[kind]);
  });
}
