// Shows a VM's serial port with xterm.js, and reconnects when the daemon restarts. Loaded on demand.
//
// The server follows migrations itself.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";

import { afterClose, openSocket, Retry, type LinkState, type Session } from "./link";
import { strictDocument } from "./strict-document";
import { Transcript } from "./transcript";

/** Output that arrives this soon after the first message of a connection may be old. */
const REPLAY_MS = 500;
const SCROLLBACK_LINES = 5000;
/** Must match `.vm-display` in vm.css. */
const BACKGROUND = "#0b0e14";
/** Output that the terminal has yet to draw. Beyond this, a guest that floods its port loses output, not the page. */
const PENDING_BYTES_MAX = 8 * 1024 * 1024;

export class SerialSession implements Session {
  private readonly terminal = new Terminal({
    documentOverride: strictDocument,
    fontFamily: 'ui-monospace, "SF Mono", Menlo, Consolas, "DejaVu Sans Mono", monospace',
    fontSize: 14,
    scrollback: SCROLLBACK_LINES,
    // UEFI firmware leaves black selected as the background, so black must match it.
    theme: { background: BACKGROUND, black: BACKGROUND, foreground: "#dde3ec" },
  });
  private readonly resizes: ResizeObserver;
  private readonly retry = new Retry(() => {
    this.connect();
  });
  private socket: WebSocket | undefined;
  private readonly transcript = new Transcript();
  private pendingBytes = 0;
  private pendingOldWrites = 0;

  constructor(
    private readonly vm: string,
    host: HTMLElement,
    private readonly report: (state: LinkState) => void,
  ) {
    const fit = new FitAddon();
    this.terminal.loadAddon(fit);
    this.terminal.open(host);
    this.terminal.textarea?.setAttribute("aria-label", "Serial input");
    this.terminal.onData((text) => {
      // Old output may contain queries, such as for the cursor position. An answer now would be typed into a shell.
      if (!(this.pendingOldWrites > 0 && text.startsWith("\x1b"))) this.send(new TextEncoder().encode(text));
    });
    this.terminal.onBinary((text) => {
      this.send(Uint8Array.from(text, (character) => character.charCodeAt(0)));
    });
    this.resizes = new ResizeObserver(() => {
      fit.fit();
    });
    this.resizes.observe(host);
    this.connect();
  }

  private connect(): void {
    const socket = (this.socket = openSocket("VmConsole", this.vm));
    let firstAt: number | undefined;
    this.transcript.reconnected();
    socket.onopen = () => {
      this.report({ phase: "connected" });
    };
    socket.onmessage = (event: MessageEvent<ArrayBuffer>) => {
      this.retry.succeeded();
      firstAt ??= event.timeStamp;
      this.show(this.transcript.add(new Uint8Array(event.data)), event.timeStamp - firstAt < REPLAY_MS);
    };
    socket.onclose = (event) => {
      this.report(afterClose(event));
      this.retry.schedule();
    };
  }

  private show(bytes: Uint8Array, mayBeOld: boolean): void {
    if (this.pendingBytes > PENDING_BYTES_MAX) return;
    this.pendingBytes += bytes.length;
    if (mayBeOld) this.pendingOldWrites++;
    this.terminal.write(bytes, () => {
      this.pendingBytes -= bytes.length;
      if (mayBeOld) this.pendingOldWrites--;
    });
  }

  private send(bytes: Uint8Array): void {
    if (this.socket?.readyState === WebSocket.OPEN) this.socket.send(bytes);
  }

  focus(): void {
    this.terminal.focus();
  }

  close(): void {
    this.retry.cancel();
    if (this.socket) this.socket.onopen = this.socket.onmessage = this.socket.onclose = null;
    this.socket?.close();
    this.resizes.disconnect();
    this.terminal.dispose();
  }
}
