// Finds the system's Chromium, and makes it trust a root certificate as an administrator would.

import { existsSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { delimiter, join } from "node:path";

import { chromium, type Browser } from "@playwright/test";

import { run } from "./cluster.ts";

export function chromiumPath(): string {
  const directories = (process.env.PATH ?? "").split(delimiter);
  const candidates = directories.flatMap((it) => [join(it, "chromium"), join(it, "chromium-browser")]);
  const path = process.env.CHROMIUM ?? candidates.find((it) => existsSync(it));
  if (!path) throw new Error("Chromium was not found; install it, or set CHROMIUM to its path");
  return path;
}

/** Launches a browser with a new home directory, whose certificate database has only that root. */
export async function launchTrusting(rootPem: string, home: string): Promise<Browser> {
  const database = join(home, ".pki/nssdb");
  const root = join(home, "root.pem");
  await mkdir(database, { recursive: true });
  await writeFile(root, rootPem);
  // Debian's libnss3-tools has certutil.
  await run("certutil", ["-d", `sql:${database}`, "-N", "--empty-password"]);
  await run("certutil", ["-d", `sql:${database}`, "-A", "-t", "C,,", "-n", "baton", "-i", root]);
  return chromium.launch({
    executablePath: chromiumPath(),
    args: ["--no-proxy-server"],
    env: { PATH: process.env.PATH ?? "", LANG: "C.UTF-8", HOME: home },
  });
}
