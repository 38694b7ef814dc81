// Shows the `quoted` parts of a server's message as code. Every part stays text.
import { type ComponentChildren, toChildArray } from "preact";

const QUOTED = /`([^`\n]+)`/;

export function Message({ children }: { children?: ComponentChildren }) {
  const parts = (text: string) =>
    text.split(QUOTED).map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part));
  return <>{toChildArray(children).map((child) => (typeof child === "string" ? parts(child) : child))}</>;
}

/** A message on one line, which a click expands. */
export function Reason({ text }: { text: string }) {
  return (
    <details class="reason">
      <summary title={text}>
        <Message>{text}</Message>
      </summary>
    </details>
  );
}
