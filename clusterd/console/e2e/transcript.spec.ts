// Which serial output is shown after a reconnection. These cases need no browser.

import { expect, test } from "@playwright/test";

import { Transcript } from "../src/pages/vm/console/transcript.ts";

/** Each connection is a list of messages. */
function shown(...connections: string[][]): string {
  const transcript = new Transcript();
  const parts = connections.flatMap((messages) => {
    transcript.reconnected();
    return messages.map((message) => Buffer.from(transcript.add(Buffer.from(message))).toString());
  });
  return parts.join("");
}

test("serial output is shown once, however the server repeats it", () => {
  expect(shown(["login: ", "root"], ["login: root\n$ ", "ls"])).toBe("login: root\n$ ls");
  expect(shown(["login: root"], ["Booting", "login: root"])).toBe("login: rootBootinglogin: root");
  expect(shown(["a b"], ["a"])).toBe("a ba");

  const log = Array.from({ length: 20_000 }, (_, line) => `line ${line}\n`).join("");
  const repeated = `${log}new`.slice(-64 * 1024).match(/.{1,16384}/gs) ?? [];
  expect(shown([log], repeated)).toBe(`${log}new`);
});
