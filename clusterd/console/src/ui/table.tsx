// A sortable table. A long one renders only the rows in view.
import { ArrowDown, ArrowUp } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useMemo, useRef, useState } from "preact/hooks";
import { Message } from "./message";
import { Empty } from "./states";

/** Longer tables scroll by themselves, and all their rows have one height. */
const PLAIN_ROWS_MAX = 100;
/** Must match `.table.virtual td` in table.css. */
const ROW_PX = 44;
/** Rows beyond each edge, so that scrolling and the Tab key find them rendered. */
const OVERSCAN_ROWS = 10;

/** The average width below which a long table scrolls sideways. */
const COLUMN_PX_MIN = 120;

const collator = new Intl.Collator("en", { numeric: true });

export interface Column<Row> {
  title: string;
  /** Makes the column sortable. Also its contents, unless there is a `cell`. */
  value?: (row: Row) => string | number;
  cell?: (row: Row) => ComponentChildren;
  /** `number` aligns right, `text` wraps, and `actions` aligns right and hides the title. */
  kind?: "number" | "text" | "actions";
  /** A CSS width. Set it in tables that can be long, whose columns do not adapt to their contents. */
  width?: string;
}

/** Adds a column of check boxes. */
interface Selection<Row> {
  keys: ReadonlySet<string | number>;
  onChange: (keys: Set<string | number>) => void;
  nameOf: (row: Row) => string;
}

interface TableProps<Row> {
  /** The accessible name. */
  label: string;
  rows: readonly Row[];
  columns: readonly Column<Row>[];
  rowKey: (row: Row) => string | number;
  /** The title of the column to sort by at first. Default: the order of `rows`. */
  sortBy?: string;
  descending?: boolean;
  empty?: ComponentChildren;
  selection?: Selection<Row>;
}

export function Table<Row>(props: TableProps<Row>) {
  const { label, rows, columns, rowKey, sortBy, descending = false, empty, selection } = props;
  const lastClicked = useRef<string | number | undefined>(undefined);
  const [sort, setSort] = useState({ by: sortBy, descending });
  const [topRow, setTopRow] = useState(0);
  // Callers create their columns on each render, which must not sort 10,000 rows again.
  const latestColumns = useRef(columns);
  latestColumns.current = columns;
  const sorted = useMemo(() => {
    const value = latestColumns.current.find((column) => column.title === sort.by)?.value;
    return value ? sortRows(rows, value, sort.descending) : rows;
  }, [rows, sort]);

  if (rows.length === 0) return <>{empty ?? <Empty title="Nothing to show" />}</>;

  const virtual = rows.length > PLAIN_ROWS_MAX;
  const windowRows = virtual ? Math.ceil(innerHeight / ROW_PX) + 2 * OVERSCAN_ROWS : rows.length;
  const first = Math.max(0, Math.min(topRow - OVERSCAN_ROWS, rows.length - windowRows));
  const shown = sorted.slice(first, first + windowRows);
  const spacer = (key: string, count: number) =>
    count > 0 && <tr key={key} aria-hidden="true" style={{ height: `${count * ROW_PX}px` }} />;

  const select = (changed: readonly Row[], checked: boolean) => {
    const keys = new Set(selection?.keys);
    for (const row of changed) keys[checked ? "add" : "delete"](rowKey(row));
    selection?.onChange(keys);
  };
  // With Shift, a click extends from the previous one.
  const click = (index: number, row: Row, { shiftKey }: MouseEvent) => {
    const last = shiftKey ? sorted.findIndex((other) => rowKey(other) === lastClicked.current) : -1;
    const range = last < 0 ? [row] : sorted.slice(Math.min(last, index), Math.max(last, index) + 1);
    lastClicked.current = rowKey(row);
    select(range, !selection?.keys.has(rowKey(row)));
  };
  const selected = selection?.keys.size ? rows.filter((row) => selection.keys.has(rowKey(row))).length : 0;

  const header = ({ title, value, kind, width }: Column<Row>) => {
    const active = sort.by === title;
    const order = sort.descending ? "descending" : "ascending";
    return (
      <th key={title} scope="col" class={kind} style={{ width }} aria-sort={active ? order : undefined}>
        {value ? (
          <button type="button" onClick={() => setSort({ by: title, descending: active && !sort.descending })}>
            {title}
            {active && (sort.descending ? <ArrowDown /> : <ArrowUp />)}
          </button>
        ) : (
          <span class={kind === "actions" ? "visually-hidden" : undefined}>{title}</span>
        )}
      </th>
    );
  };

  return (
    <div
      class={virtual ? "table virtual" : "table"}
      tabIndex={0}
      onScroll={(event) => setTopRow(Math.floor(event.currentTarget.scrollTop / ROW_PX))}
    >
      <table
        style={{ minWidth: virtual ? `${columns.length * COLUMN_PX_MIN}px` : undefined }}
        aria-label={label}
        aria-rowcount={rows.length + 1}
      >
        <thead>
          <tr aria-rowindex={1}>
            {selection && (
              <th scope="col" class="select">
                <input
                  type="checkbox"
                  aria-label="Select all"
                  checked={selected === rows.length}
                  indeterminate={selected > 0 && selected < rows.length}
                  onChange={() => select(rows, selected === 0)}
                />
              </th>
            )}
            {columns.map(header)}
          </tr>
        </thead>
        <tbody>
          {spacer(" above", first)}
          {shown.map((row, index) => (
            <tr key={rowKey(row)} aria-rowindex={first + index + 2}>
              {selection && (
                <td class="select">
                  <input
                    type="checkbox"
                    aria-label={`Select ${selection.nameOf(row)}`}
                    checked={selection.keys.has(rowKey(row))}
                    onClick={(event) => click(first + index, row, event)}
                  />
                </td>
              )}
              {columns.map(({ title, kind, cell, value }) => (
                <td key={title} class={kind}>
                  <Message>{(cell ?? value)?.(row)}</Message>
                </td>
              ))}
            </tr>
          ))}
          {spacer(" below", rows.length - first - shown.length)}
        </tbody>
      </table>
    </div>
  );
}

function sortRows<Row>(rows: readonly Row[], value: (row: Row) => string | number, descending: boolean): Row[] {
  const sign = descending ? -1 : 1;
  return rows
    .map((row) => ({ row, key: value(row) }))
    .sort(({ key: a }, { key: b }) =>
      typeof a === "number" && typeof b === "number" ? sign * (a - b) : sign * collator.compare(String(a), String(b)),
    )
    .map(({ row }) => row);
}
