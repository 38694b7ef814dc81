// Runs HAProxy on loopback, with the configuration that the manual prints.

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";

import { type Cluster, run } from "./cluster.ts";

const MANUAL = join(import.meta.dirname, "../../../../docs/how-to/reverse-proxy.md");

/** The proxy connects from this address, so that the nodes can tell it from the browser. */
export const PROXY_ADDRESS = "127.0.0.5";

async function freePort(): Promise<number> {
  const server = createServer().listen(0, PROXY_ADDRESS);
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return port;
}

export class Proxy {
  private constructor(
    private readonly program: ChildProcess,
    readonly host: string,
  ) {}

  /** Its certificate is self-signed. It answers shortly after this returns. */
  static async start(cluster: Cluster): Promise<Proxy> {
    const directory = join(cluster.directory, "proxy");
    const file = (name: string) => join(directory, name);
    await mkdir(directory, { recursive: true });
    await writeFile(file("ca.crt"), await cluster.rootCertificate());
    // HAProxy looks for the key beside the certificate.
    await run("openssl", [
      ...["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=proxy"],
      ...["-out", file("site.pem"), "-keyout", file("site.pem.key")],
    ]);

    const host = `${PROXY_ADDRESS}:${await freePort()}`;
    const printed = /```haproxy\n(.*?)```/s.exec(await readFile(MANUAL, "utf8"))?.[1] ?? "";
    if (!printed.includes("bind :8443")) throw new Error(`${MANUAL} has no configuration that binds port 8443`);
    const config = printed
      .replaceAll("/etc/baton-proxy", directory)
      .replace("bind :8443", `bind ${host}`)
      .replace("default-server", `default-server source ${PROXY_ADDRESS}`)
      .replace(/^(\s*server (\w+)) \S+/gm, (_, start: string, node: string) => `${start} ${cluster.address(node)}`);
    await writeFile(file("haproxy.cfg"), config);

    const env = { PATH: `${process.env.PATH ?? ""}:/usr/sbin` };
    await run("haproxy", ["-c", "-f", file("haproxy.cfg")], { env });
    const program = spawn("haproxy", ["-db", "-f", file("haproxy.cfg")], { env, stdio: "ignore" });
    await once(program, "spawn");
    return new Proxy(program, host);
  }

  async stop(): Promise<void> {
    if (this.program.kill()) await once(this.program, "exit");
  }
}
