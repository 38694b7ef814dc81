// Starts and controls a real three-node cluster on loopback, through `clusterctl dev`.

import { execFile } from "node:child_process";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { promisify } from "node:util";

import { expect } from "@playwright/test";

export const run = promisify(execFile);

export const PROGRAMS = resolve(process.env.BATON_PROGRAMS ?? join(import.meta.dirname, "../../../../target/debug"));

export interface Vm {
  name: string;
  state: string;
  node: string;
  vcpus: number;
  memory_mib: number;
  spec: { tags: string[]; disks: { path: string; size_bytes: number }[] } & Record<string, unknown>;
  snapshots: { name: string }[];
}

export class Cluster {
  readonly directory: string;
  private addresses = new Map<string, string>();

  // Node.js loads this file for the benchmark, and does not support parameter properties.
  private constructor(directory: string) {
    this.directory = directory;
  }

  /** `config` is added to every node's clusterd.toml. It may depend on files in the cluster's directory. */
  static async start(config: (directory: string) => Promise<string>): Promise<Cluster> {
    const cluster = new Cluster(await mkdtemp(join(tmpdir(), "baton-e2e-")));
    await writeFile(join(cluster.directory, "extra.toml"), await config(cluster.directory));
    const { nodes } = await cluster.json<{ nodes: { name: string; address: string }[] }>(
      ...["dev", "up", "--dir", cluster.folder],
    );
    cluster.addresses = new Map(nodes.map((node) => [node.name, node.address]));
    // Tests assert where VMs run, and kill the same node several times.
    await cluster.ctl("cluster", "set", "balance_auto=false", "losses_max=20");
    // Like a real cluster, it begins without networks.
    await cluster.ctl("network", "remove", "nat");
    return cluster;
  }

  private get folder(): string {
    return join(this.directory, "c");
  }

  private get environment(): NodeJS.ProcessEnv {
    const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("CLUSTERCTL_"));
    return {
      ...Object.fromEntries(inherited),
      PATH: `${PROGRAMS}:${process.env.PATH ?? ""}`,
      XDG_CONFIG_HOME: join(this.directory, "config"),
      BATON_CONFIG: join(this.directory, "extra.toml"),
    };
  }

  address(node: string): string {
    const address = this.addresses.get(node);
    if (!address) throw new Error(`the cluster has no node ${node}`);
    return address;
  }

  origin(node = "n1"): string {
    return `https://${this.address(node)}`;
  }

  /** Runs `clusterctl` as an administrator, and returns its output. */
  async ctl(...args: string[]): Promise<string> {
    return (await run(join(PROGRAMS, "clusterctl"), args, { env: this.environment })).stdout;
  }

  async json<T>(...args: string[]): Promise<T> {
    return JSON.parse(await this.ctl(...args, "-o", "json")) as T;
  }

  /** Runs a command line that the console displayed, as a user's shell would. */
  async shell(line: string): Promise<string> {
    return (await run("sh", ["-ec", line], { env: this.environment })).stdout;
  }

  vm(name: string): Promise<Vm> {
    return this.json("vm", "show", name);
  }

  /** Creates a small, stopped test guest. */
  async createVm(name: string, ...options: string[]): Promise<void> {
    const small = ["--memory", "32", "--dirty-rate", "1", "--working-set", "1", "--disk", "vol-a:1MiB"];
    await this.ctl("vm", "create", name, "--self-check", ...small, "--no-start", ...options);
  }

  async runVm(name: string, node: string, ...options: string[]): Promise<void> {
    await this.createVm(name, ...options);
    await this.ctl("vm", "start", name, "--on", node);
  }

  createToken(user: string, role: string): Promise<{ id: string; token: string }> {
    return this.json("token", "create", user, "--role", role);
  }

  async signInLink(node = "n1"): Promise<string> {
    const config = await readFile(join(this.directory, "config/clusterctl/config.toml"), "utf8");
    const token = /BT1\.[\w-]+/.exec(config)?.[0] ?? "";
    return (await this.json<{ url: string }>("ui", "--server", this.address(node), "--token", token)).url;
  }

  async rootCertificate(): Promise<string> {
    const { roots } = await this.json<{ roots: { certificate_pem: string }[] }>("cluster", "ca", "show");
    return roots.map((root) => root.certificate_pem).join("");
  }

  /** Simulates a power failure. */
  async kill(node: string): Promise<void> {
    await this.ctl("dev", "kill", node, "--dir", this.folder);
  }

  /** Kills only clusterd, so that the node's VMs keep running. */
  async killDaemon(node: string): Promise<void> {
    await this.ctl("dev", "kill", node, "--clusterd", "--dir", this.folder);
  }

  /** Suspends or resumes the server of vol-a. */
  async stallStorage(isStalled: boolean): Promise<void> {
    await run("pkill", [isStalled ? "-STOP" : "-CONT", "--full", `serve-nfs .*--root ${this.folder}/`]);
  }

  async restart(node: string): Promise<void> {
    await this.ctl("dev", "start", node, "--dir", this.folder);
  }

  /** Waits until the node accepts VMs again. */
  async untilUp(node: string): Promise<void> {
    await expect(async () => {
      const nodes = await this.json<{ name: string; state: string }[]>("node", "list");
      expect(nodes.find(({ name }) => name === node)?.state).toBe("up");
    }).toPass();
  }

  async deleteVms(): Promise<void> {
    for (const { name, state } of await this.json<Vm[]>("vm", "list")) {
      if (state !== "stopped") await this.ctl("vm", "stop", name, "--force", "--yes");
      await this.ctl("vm", "delete", name, "--yes");
    }
  }

  async stop(): Promise<void> {
    await this.ctl("dev", "down", "--dir", this.folder);
    await rm(this.directory, { recursive: true, force: true });
  }
}
