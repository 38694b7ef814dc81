// Shows a VM's serial port with xterm.js, and reconnects when the daemon restarts. Loaded on demand.
//
// The server follows migrations itself. It starts every connection with the guest's recent output.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";

import { afterClose, openSocket, Retry, type LinkState, type Session } from "./link";
import { strictDocument } from "./strict-document";

/** At least as much as the server repeats at the start of a connection. */
const REMEMBERED_BYTES_MAX = 64 * 1024;
const SCROLLBACK_LINES = 5000;
/** Must match `.vm-display` in vm.css. */
const BACKGROUND = "#0b0e14";
/** Output that the terminal has yet to draw. Beyond this, a guest that floods its port loses output, not the page. */
const PENDING_BYTES_MAX = 8 * 1024 * 1024;

/** Maps each byte to one character. */
const byteText = new TextDecoder("latin1");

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
  private remembered = "";
  private pendingBytes = 0;
  private replaying = false;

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
      if (!(this.replaying && text.startsWith("\x1b"))) this.send(new TextEncoder().encode(text));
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
    let first = true;
    socket.onopen = () => {
      this.report({ phase: "connected" });
    };
    socket.onmessage = (event: MessageEvent<ArrayBuffer>) => {
      this.retry.succeeded();
      this.show(new Uint8Array(event.data), first);
      first = false;
    };
    socket.onclose = (event) => {
      this.report(afterClose(event));
      this.retry.schedule();
    };
  }

  private show(received: Uint8Array, isReplay: boolean): void {
    const bytes = isReplay ? received.subarray(overlap(this.remembered, byteText.decode(received))) : received;
    if (this.pendingBytes > PENDING_BYTES_MAX) return;
    this.remembered += byteText.decode(bytes);
    if (this.remembered.length > 2 * REMEMBERED_BYTES_MAX) {
      this.remembered = this.remembered.slice(-REMEMBERED_BYTES_MAX);
    }
    this.pendingBytes += bytes.length;
    this.replaying ||= isReplay;
    this.terminal.write(bytes, () => {
      this.pendingBytes -= bytes.length;
      if (isReplay) this.replaying = false;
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

/** The length of the longest start of `next` with which `shown` ends. */
function overlap(shown: string, next: string): number {
  for (let length = Math.min(shown.length, next.length); length > 0; length--) {
    if (shown[shown.length - length] === next[0] && shown.endsWith(next.slice(0, length))) return length;
  }
  return 0;
}
