// Shows a VM's screen with noVNC, and reconnects when the VM migrates or the daemon restarts. Loaded on demand.

import RFB from "@novnc/novnc";

import type { Key } from "./keyboard";
import { afterClose, openSocket, Retry, type LinkState, type Session } from "./link";

export class ScreenSession implements Session {
  private socket: WebSocket | undefined;
  /** Set while it is connected. */
  private rfb: RFB | undefined;
  private readonly retry = new Retry(() => {
    this.connect();
  });
  private readonly closed = new AbortController();
  /** The last picture of the previous connection, shown until the next one has its own. */
  private still: HTMLCanvasElement | undefined;

  constructor(
    private readonly vm: string,
    private readonly host: HTMLElement,
    private readonly report: (state: LinkState) => void,
  ) {
    this.connect();
  }

  private connect(): void {
    const { signal } = this.closed;
    const socket = (this.socket = openSocket("VmScreen", this.vm));
    // Added before noVNC's own listener, which removes the canvas.
    socket.addEventListener(
      "close",
      (event) => {
        const wasConnected = this.rfb !== undefined;
        this.rfb = undefined;
        if (wasConnected) this.keepPicture();
        this.report(afterClose(event));
        this.retry.schedule();
      },
      { signal },
    );

    const rfb = new RFB(this.host, socket);
    rfb.background = "transparent";
    rfb.scaleViewport = true;
    rfb.showDotCursor = true;
    rfb.addEventListener(
      "connect",
      () => {
        this.rfb = rfb;
        this.retry.succeeded();
        this.still?.remove();
        if (document.activeElement === this.host) this.focus();
        this.report({ phase: "connected" });
      },
      { signal },
    );
  }

  private keepPicture(): void {
    const canvas = this.host.querySelector("canvas");
    if (!canvas?.width) return;
    // The host holds the focus meanwhile, so that typing continues after a migration without a click.
    if (document.activeElement === canvas) this.host.focus({ preventScroll: true });
    this.still = Object.assign(document.createElement("canvas"), { width: canvas.width, height: canvas.height });
    this.still.className = "still";
    this.still.getContext("2d")?.drawImage(canvas, 0, 0);
    this.host.append(this.still);
  }

  focus(): void {
    this.rfb?.focus({ preventScroll: true });
  }

  press(keys: readonly Key[]): boolean {
    for (const key of keys) this.rfb?.sendKey(...key, true);
    for (const key of keys.toReversed()) this.rfb?.sendKey(...key, false);
    return this.rfb !== undefined;
  }

  close(): void {
    this.retry.cancel();
    this.rfb?.disconnect();
    this.closed.abort();
    this.socket?.close();
    this.still?.remove();
  }
}
