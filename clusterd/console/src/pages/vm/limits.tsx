// A disk's I/O limits, and the field for a rate that disks and network interfaces share.
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { number as formatNumber, NONE } from "../../lib/format";
import { parseRate } from "../../lib/parse";
import { FormDialog } from "../../ui/dialog";
import { type Binding, FieldRow, NumberField, TextField, useForm } from "../../ui/form";
import { changeSpec, type Vm, wantedSpec } from "./model";

const UNIT_BYTES = { "MB/s": 1_000_000, "Mbit/s": 125_000 };
type Unit = keyof typeof UNIT_BYTES;

/** A rate as a number of `unit`, or empty if there is no limit. */
export const rateText = (bytes: number | null | undefined, unit: Unit) =>
  bytes ? String(bytes / UNIT_BYTES[unit]) : "";
/** Appends the field's unit to a plain number. */
export const withUnit = (text: string, unit: Unit) => text.trim().replace(/^\./, "0.").replace(/\d$/, `$&${unit}`);
/** Returns bytes per second, 0 for an empty field, or NaN. */
export const rateOf = (text: string, unit: Unit) => parseRate(withUnit(text, unit) || "0") ?? NaN;

export function RateField({ label, unit, min, ...rest }: Binding<string> & { label: string; unit: Unit; min: number }) {
  const bytes = rateOf(rest.value, unit);
  const isValid = bytes === 0 || bytes >= min * UNIT_BYTES[unit];
  return (
    <TextField
      label={`${label} (${unit})`}
      placeholder="Unlimited"
      problem={!isValid && `Enter a rate of at least ${min} ${unit}, such as 50MB/s or 1Gbit/s.`}
      {...rest}
    />
  );
}

/** Each limit's field in the API, and its name in `clusterctl vm set --disk-limit`. */
const LIMITS = [
  ["iops", "iops"],
  ["read_iops", "read-iops"],
  ["write_iops", "write-iops"],
  ["bytes_s", "rate"],
  ["read_bytes_s", "read-rate"],
  ["write_bytes_s", "write-rate"],
] as const;
type Limit = (typeof LIMITS)[number][0];

const isRate = (limit: Limit) => limit.endsWith("bytes_s");

export function limitsText({ limits }: Schema<"DiskSpec">): string {
  const texts = LIMITS.flatMap(([limit]) => {
    const value = limits?.[limit];
    if (!value) return [];
    const direction = /^(read|write)_/.exec(limit)?.[1];
    const amount = isRate(limit) ? `${formatNumber(value / UNIT_BYTES["MB/s"])} MB/s` : `${formatNumber(value)} IOPS`;
    return [direction ? `${amount} ${direction}` : amount];
  });
  return texts.join(", ") || NONE;
}

interface Props {
  vm: Vm;
  disk: Schema<"DiskSpec">;
  /** A pending addition has none. */
  number: number | undefined;
}

export function DiskLimitsDialog({ vm, disk: { volume, path }, number }: Props) {
  const { disks } = wantedSpec(vm);
  const disk = disks.find((it) => it.volume === volume && it.path === path);
  const textOf = (limit: Limit) =>
    isRate(limit) ? rateText(disk?.limits?.[limit], "MB/s") : String(disk?.limits?.[limit] ?? "");
  const before = Object.fromEntries(LIMITS.map(([limit]) => [limit, textOf(limit)])) as Record<Limit, string>;
  const { values, field } = useForm(before);
  const amount = (limit: Limit) => (isRate(limit) ? rateOf(values[limit], "MB/s") : Number(values[limit]));
  const limits = Object.fromEntries(LIMITS.map(([limit]) => [limit, amount(limit)]));
  const options = LIMITS.filter(([limit]) => values[limit] !== before[limit]).map(([limit, name]) =>
    amount(limit) ? `${name}=${isRate(limit) ? withUnit(values[limit], "MB/s") : values[limit]}` : `${name}=off`,
  );
  return (
    <FormDialog
      title={`Limit a disk of ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={options.length === 0 && "Nothing has changed"}
      command={clusterctl("vm set", [vm.name], {
        "disk-limit": options.length > 0 && [number ?? path, ...options].join(),
      })}
      onSubmit={() => changeSpec(vm, { disks: disks.map((it) => (it === disk ? { ...it, limits } : it)) })}
    >
      <p>
        The limits of <code>{path}</code> apply immediately. In each row, set either the total or the other two.
      </p>
      <FieldRow>
        <NumberField label="Total IOPS" placeholder="Unlimited" min={10} {...field("iops")} />
        <NumberField label="Read IOPS" placeholder="Unlimited" min={10} {...field("read_iops")} />
        <NumberField label="Write IOPS" placeholder="Unlimited" min={10} {...field("write_iops")} />
      </FieldRow>
      <FieldRow>
        <RateField label="Total" unit="MB/s" min={0.1} {...field("bytes_s")} />
        <RateField label="Read" unit="MB/s" min={0.1} {...field("read_bytes_s")} />
        <RateField label="Write" unit="MB/s" min={0.1} {...field("write_bytes_s")} />
      </FieldRow>
    </FormDialog>
  );
}
