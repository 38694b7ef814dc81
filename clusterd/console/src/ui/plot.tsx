// Draws a `Chart` with uPlot.
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { NONE } from "../lib/format";
import { theme } from "../lib/theme";
import type { ChartProps } from "./chart";

const DEFAULT_HEIGHT_PX = 200;
const DAY_S = 86_400;
const BINARY_STEPS = Array.from({ length: 50 }, (_, power) => 2 ** power);

const dataOf = ({ x, series }: ChartProps): uPlot.AlignedData => [x, ...series.map(({ values }) => values)];

/** One line, because uPlot's own labels have the date on a second one. */
const clockTime = (stepS: number) => (seconds: number) => {
  const time = new Date(seconds * 1000);
  if (stepS >= DAY_S) return time.toLocaleDateString(undefined, { month: "short", day: "numeric" });
  if (stepS > DAY_S / 4) return time.toLocaleString(undefined, { weekday: "short", hour: "numeric" });
  return time.toLocaleTimeString(undefined, { timeStyle: stepS < 60 ? "medium" : "short" });
};

/** The time, with the date unless it is today. */
function moment(seconds: number): string {
  const time = new Date(seconds * 1000);
  if (time.toDateString() === new Date().toDateString()) return time.toLocaleTimeString();
  return time.toLocaleString(undefined, { dateStyle: "medium", timeStyle: "short" });
}

export default function Plot(props: ChartProps) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | undefined>(undefined);
  const latest = useRef(props);
  latest.current = props;
  const shape = [theme.value, ...props.series.map(({ label }) => label)].join();

  useEffect(() => {
    const element = container.current;
    if (!element) return;
    const created = new uPlot(options(latest.current, element), dataOf(latest.current), element);
    const resize = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: created.height }));
    resize.observe(element);
    plot.current = created;
    return () => {
      resize.disconnect();
      created.destroy();
    };
  }, [shape]);
  useEffect(() => plot.current?.setData(dataOf(props)), [props]);

  return <div ref={container} class="chart" role="img" aria-label={props.label} />;
}

function options({ series, format, formatX, binary, max, height }: ChartProps, element: HTMLElement): uPlot.Options {
  const style = getComputedStyle(element);
  const color = (name: string) => style.getPropertyValue(name);
  const axis = {
    stroke: color("--muted"),
    font: `12px ${style.fontFamily}`,
    grid: { stroke: color("--border"), width: 1 },
    ticks: { show: false },
  };
  // Without a cursor, the legend shows the latest values.
  const legend = (show: (value: number) => string) => (plot: uPlot, value: number | null, index: number) => {
    const shown = plot.cursor.idx === null || plot.cursor.idx === undefined ? plot.data[index]?.at(-1) : value;
    return shown === null || shown === undefined ? NONE : show(shown);
  };
  return {
    width: element.clientWidth,
    height: height ?? DEFAULT_HEIGHT_PX,
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { time: !formatX },
      y: { range: (_plot, _low, high) => [0, Math.max(high * 1.05, max ?? 0) || 1] },
    },
    axes: [
      {
        ...axis,
        grid: { show: false },
        space: 100,
        size: 32,
        gap: 8,
        values: (_plot, ticks, _axis, _space, step) => ticks.map(formatX ?? clockTime(step)),
      },
      { ...axis, size: 76, values: (_, ticks) => ticks.map(format), ...(binary && { incrs: BINARY_STEPS }) },
    ],
    series: [
      { label: "Time", value: legend(formatX ?? moment) },
      ...series.map(({ label }, index) => {
        const stroke = color(`--series-${index + 1}`);
        return { label, stroke, fill: `${stroke}1a`, width: 2, value: legend(format), points: { size: 5 } };
      }),
    ],
  };
}
