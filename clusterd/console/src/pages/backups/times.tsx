// When a schedule runs: the form fields, the API's values, the command's options and the description.
import { duration, label } from "../../lib/format";
import { durationText, parseDuration } from "../../lib/parse";
import { type Binding, DurationField, FieldRow, SelectField, TextField } from "../../ui/form";

interface Calendar {
  every_s: number;
  offset_s: number;
}

interface Times {
  every: string;
  at: string;
  day: string;
}

const DAY_S = 86_400;
const WEEK_S = 7 * DAY_S;
/** A schedule's offset counts from the Unix epoch, which was a Thursday. */
const WEEKDAYS = ["thursday", "friday", "saturday", "sunday", "monday", "tuesday", "wednesday"];
const WEEK = [...WEEKDAYS.slice(4), ...WEEKDAYS.slice(0, 4)].map((day) => [day, label(day)] as const);
const TIME = /^([01]?\d|2[0-3]):([0-5]\d)$/;

const timeOf = (offsetS: number) => new Date(offsetS * 1000).toISOString().slice(11, 16);
const dayOf = (offsetS: number) => WEEKDAYS[Math.floor(offsetS / DAY_S) % WEEKDAYS.length] ?? "";

export function describeInterval({ every_s, offset_s, time_zone }: Calendar & { time_zone?: string }): string {
  const time = `at ${timeOf(offset_s)} ${time_zone || "UTC"}`;
  if (every_s === DAY_S) return `Daily ${time}`;
  if (every_s === WEEK_S) return `${label(dayOf(offset_s))}s ${time}`;
  return `Every ${duration(every_s * 1000)}`;
}

export const timesOf = (old: Calendar | null | undefined): Times => ({
  every: durationText(old?.every_s ?? DAY_S),
  at: old ? timeOf(old.offset_s) : "02:00",
  day: old ? dayOf(old.offset_s) : "sunday",
});

const isWeekly = ({ every }: Times) => (parseDuration(every) || 1) % WEEK_S === 0;

export function calendarOf(times: Times): Calendar {
  const [, hours, minutes] = TIME.exec(times.at) ?? [];
  const days = isWeekly(times) ? WEEKDAYS.indexOf(times.day) : 0;
  return {
    every_s: parseDuration(times.every) ?? 0,
    offset_s: days * DAY_S + Number(hours) * 3600 + Number(minutes) * 60,
  };
}

export const timesFlags = (times: Times) => ({
  every: times.every.replaceAll(" ", ""),
  at: times.at,
  on: isWeekly(times) && times.day,
});

export function TimesFields({ value: times, onChange, zone }: Binding<Times> & { zone?: string }) {
  const field = (key: keyof Times): Binding<string> => ({
    value: times[key],
    onChange: (value) => onChange({ ...times, [key]: value }),
  });
  return (
    <FieldRow>
      <DurationField required label="Interval" hint="Such as 6h, 1d or 7d." {...field("every")} />
      {isWeekly(times) && <SelectField label="Day" options={WEEK} {...field("day")} />}
      <TextField
        required
        label={`Time (${zone || "UTC"})`}
        problem={!TIME.test(times.at) && "Enter a time from 00:00 to 23:59."}
        {...field("at")}
      />
    </FieldRow>
  );
}
