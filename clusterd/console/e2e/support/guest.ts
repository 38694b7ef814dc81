// Builds the disk image of the echo guest (echo.s).

import { truncate } from "node:fs/promises";
import { join } from "node:path";

import { run } from "./cluster.ts";

/** Returns the path of a qcow2 file in that directory. Needs binutils and qemu-img. */
export async function buildEchoImage(directory: string): Promise<string> {
  const file = (extension: string) => join(directory, `echo.${extension}`);
  await run("as", ["--32", "-o", file("o"), join(import.meta.dirname, "echo.s")]);
  await run("ld", ["-melf_i386", "-Ttext=0x7c00", "--oformat=binary", "-o", file("raw"), file("o")]);
  await truncate(file("raw"), 1 << 20);
  await run("qemu-img", ["convert", "-f", "raw", "-O", "qcow2", file("raw"), file("qcow2")]);
  return file("qcow2");
}
