// The results of the scheduled verifications of one VM's backups.
import type { Schema } from "../../api/types";
import { capitalize, dateTime } from "../../lib/format";
import { Notice } from "../../ui/states";

export function Verifications({ vm, schedules }: { vm: string; schedules: Schema<"ScheduleView">[] }) {
  return (
    <>
      {schedules.map(({ name, spec, results }) => {
        const result = results.find((it) => it.vm === vm);
        if (!spec || !result) return null;
        if (result.verify_error) {
          return (
            <Notice key={name} tone="bad" title={`The backups on ${spec.volume} failed verification`}>
              {capitalize(result.verify_error)}
            </Notice>
          );
        }
        return (
          result.verified_at && (
            <Notice key={name} tone="ok">
              All backups on {spec.volume} passed verification on {dateTime(result.verified_at)}.
            </Notice>
          )
        );
      })}
    </>
  );
}
