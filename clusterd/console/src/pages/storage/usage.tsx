// The used space of a volume.
import { bytes, NONE } from "../../lib/format";
import { Meter } from "../../ui/badge";
import type { Volume } from "./actions";

export function Usage({ volume: { name, size_bytes, free_bytes } }: { volume: Volume }) {
  if (size_bytes === 0) return <span class="muted">{NONE}</span>;
  const used = size_bytes - free_bytes;
  return (
    <Meter
      label={`Space used on ${name}`}
      value={used}
      max={size_bytes}
      text={`${bytes(used)} of ${bytes(size_bytes)}`}
    />
  );
}
