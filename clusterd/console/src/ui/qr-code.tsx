// Draws a QR code. Load it with `lazy`, because few pages need the encoder.
import { useMemo } from "preact/hooks";
import { encode } from "uqr";

/** The empty margin that scanners need, in modules. */
const QUIET_ZONE = 4;

export default function QrCode({ label, text }: { label: string; text: string }) {
  const { size, data } = useMemo(() => encode(text, { ecc: "M", border: QUIET_ZONE }), [text]);
  const squares = data.flatMap((row, y) => row.map((isDark, x) => (isDark ? `M${x} ${y}h1v1h-1z` : "")));
  return (
    <svg role="img" aria-label={label} viewBox={`0 0 ${size} ${size}`} shape-rendering="crispEdges">
      <path d={squares.join("")} />
    </svg>
  );
}
