// How many backups to keep: the form fields, the API's value, the command's options and the description.
import type { Schema } from "../../api/types";
import { FieldRow, NumberField } from "../../ui/form";

type Retention = Schema<"Retention">;

const RULES = ["last", "daily", "weekly", "monthly"] as const;

export const keepsNothing = (retention: Retention, noun = "backup") =>
  RULES.every((rule) => retention[rule] === 0) && `Keep at least one ${noun}`;

/** Whether saving a schedule would delete backups or snapshots, which the user must allow. */
export const isLower = (retention: Retention, before?: Retention | null) =>
  RULES.some((rule) => retention[rule] < (before?.[rule] ?? 0));

export const retentionFlags = (retention: Retention) =>
  Object.fromEntries(RULES.map((rule) => [`keep-${rule}`, retention[rule] || undefined]));

export const describeRetention = (retention: Retention) =>
  RULES.filter((rule) => retention[rule] > 0)
    .map((rule) => (rule === "last" ? `last ${retention.last}` : `${retention[rule]} ${rule}`))
    .join(", ");

export function RetentionFields({ value, onChange }: { value: Retention; onChange: (value: Retention) => void }) {
  return (
    <div class="retention">
      <FieldRow>
        {RULES.map((rule) => (
          <NumberField
            key={rule}
            label={`Keep ${rule}`}
            placeholder="0"
            value={String(value[rule] || "")}
            onChange={(text) => onChange({ ...value, [rule]: Number(text) })}
          />
        ))}
      </FieldRow>
    </div>
  );
}
