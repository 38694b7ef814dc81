// Removes the output that a terminal already shows from the start of a new serial connection.
//
// The server starts every connection with the guest's recent output, in several messages, and does not mark its end.

/** As much as the server repeats. */
const REMEMBERED_BYTES = 64 * 1024;
/** A shorter message could occur in the middle of the old output by chance. */
const DISTINCTIVE_BYTES = 1024;

/** Maps each byte to one character. */
const byteText = new TextDecoder("latin1");

export class Transcript {
  private shown = "";
  /** What the connection has yet to repeat. Unknown until its first message. */
  private repeated: string | undefined;

  reconnected(): void {
    this.repeated = undefined;
  }

  /** Returns the new part of a message. */
  add(message: Uint8Array): Uint8Array {
    const text = byteText.decode(message);
    const repeated = this.repeated ?? repetition(this.shown.slice(-REMEMBERED_BYTES), text);
    const expected = repeated.slice(0, text.length);
    const known = text.startsWith(expected) ? expected.length : 0;
    this.repeated = known > 0 ? repeated.slice(known) : "";
    this.shown += text.slice(known);
    if (this.shown.length > 2 * REMEMBERED_BYTES) this.shown = this.shown.slice(-REMEMBERED_BYTES);
    return message.subarray(known);
  }
}

/** The end of `shown`, from the place where a connection's first message begins. */
function repetition(shown: string, first: string): string {
  const inside = first.length >= DISTINCTIVE_BYTES ? shown.indexOf(first) : -1;
  if (inside >= 0) return shown.slice(inside);
  for (let start = Math.max(0, shown.length - first.length); start < shown.length; start++) {
    if (first.startsWith(shown.slice(start))) return shown.slice(start);
  }
  return "";
}
