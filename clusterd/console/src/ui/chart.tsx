// A line chart. Its library is loaded on demand.
import { lazy } from "./lazy";

export interface ChartProps {
  /** The accessible name. */
  label: string;
  /** Ascending. Seconds since the Unix epoch, unless there is a `formatX`. */
  x: number[];
  /** Up to four. `null` leaves a gap. */
  series: { label: string; values: (number | null)[] }[];
  format: (value: number) => string;
  formatX?: (value: number) => string;
  /** Place the ticks at powers of two, for sizes and rates. */
  binary?: boolean;
  /** The Y axis reaches at least this value. */
  max?: number;
  height?: number;
}

export const Chart = lazy<ChartProps>(() => import("./plot"));
