// Runs Samba's Active Directory domain controller on loopback, through the program `test-domain`.

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";

import { PROGRAMS } from "./cluster.ts";

/** `user` is a member of `group` through a nested group. */
interface Description {
  url: string;
  ca_pem: string;
  bind_user: string;
  bind_password: string;
  domain: string;
  group: string;
  user: string;
  password: string;
}

export class Domain {
  private constructor(
    private readonly program: ChildProcess,
    readonly description: Description,
  ) {}

  static async start(): Promise<Domain> {
    const program = spawn(join(PROGRAMS, "test-domain"), { stdio: ["pipe", "pipe", "inherit"] });
    await once(program, "spawn");
    for await (const line of createInterface(program.stdout)) {
      return new Domain(program, JSON.parse(line) as Description);
    }
    throw new Error("the domain controller did not start; it needs root, samba-ad-dc and samba-ad-provision");
  }

  async stop(): Promise<void> {
    const exited = once(this.program, "exit");
    this.program.stdin?.end();
    await exited;
  }
}
