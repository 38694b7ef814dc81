// Labeled form fields. The browser validates them before a form is submitted.
import type { ComponentChildren } from "preact";
import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { parseDuration, parseIn, parseMemory, parsePairs, parseRate, parseSize, parseTimeout } from "../lib/parse";

export interface Binding<Value> {
  value: Value;
  onChange: (value: Value) => void;
}

/** Holds a form's values. `<TextField label="Name" {...field("name")} />` connects a field to one of them. */
export function useForm<Values extends object>(initial: Values) {
  const [values, setValues] = useState(initial);
  const update = (changed: Partial<Values>) => setValues((old) => ({ ...old, ...changed }));
  const field = <Key extends keyof Values>(key: Key): Binding<Values[Key]> => ({
    value: values[key],
    onChange: (value) => setValues((old) => ({ ...old, [key]: value })),
  });
  return { values, field, update };
}

interface FieldProps {
  label: string;
  hint?: ComponentChildren;
  required?: boolean;
  disabled?: boolean;
}

/** Labels any control, and says what is wrong with its value once the user has left it. */
export function Field(
  props: FieldProps & { children: (control: { id: string; "aria-describedby"?: string }) => ComponentChildren },
) {
  const id = useId();
  const edited = useRef(false);
  const [left, setLeft] = useState(false);
  const [error, setError] = useState("");
  useEffect(() => {
    const control = document.getElementById(id) as HTMLInputElement | null;
    setError(left ? (control?.validationMessage ?? "") : "");
  }, [id, left, props]);
  const leave = ({ relatedTarget }: FocusEvent) => {
    // The text would move a dialog's buttons in the middle of a click.
    const toFooter = relatedTarget instanceof Element && relatedTarget.matches("footer button:hover");
    if (edited.current && !toFooter) setLeft(true);
  };
  const hintId = props.hint ? `${id}-hint` : undefined;
  const errorId = error ? `${id}-error` : undefined;
  return (
    <div
      class="field"
      onInput={() => (edited.current = true)}
      onFocusOut={leave}
      onInvalidCapture={() => setLeft(true)}
    >
      <label for={id}>{props.label}</label>
      {props.children({ id, "aria-describedby": errorId ?? hintId })}
      {error && (
        <small id={errorId} class="field-error">
          {error}
        </small>
      )}
      {props.hint && <small id={hintId}>{props.hint}</small>}
    </div>
  );
}

interface TextProps extends FieldProps, Binding<string> {
  placeholder?: string;
  secret?: boolean;
  /** Tells password managers what the field holds. */
  autocomplete?: "username" | "current-password" | "new-password" | "one-time-code";
  /** It takes the focus when it appears. */
  focused?: boolean;
  /** Makes it a text area of this height. */
  rows?: number;
  suggestions?: readonly string[];
  /** Why the value is invalid, if it is. */
  problem?: string | false;
}

export function TextField(props: TextProps) {
  const { label, hint, onChange, secret, autocomplete, focused, rows, suggestions, problem, ...rest } = props;
  const control = useRef<HTMLInputElement & HTMLTextAreaElement>(null);
  const listId = useId();
  useLayoutEffect(() => control.current?.setCustomValidity(problem || ""), [problem]);
  useLayoutEffect(() => {
    if (focused) control.current?.focus();
  }, [focused]);
  const shared = {
    ...rest,
    ref: control,
    spellcheck: false,
    autocapitalize: "none" as const,
    autocomplete: autocomplete ?? "off",
    name: autocomplete,
    onInput: () => onChange(control.current?.value ?? ""),
  };
  return (
    <Field label={label} hint={hint}>
      {(ids) => (
        <>
          {rows && <textarea {...ids} {...shared} rows={rows} />}
          {!rows && secret && <input {...ids} {...shared} type="password" />}
          {!rows && !secret && <input {...ids} {...shared} type="text" list={suggestions && listId} />}
          {suggestions && (
            <datalist id={listId}>
              {suggestions.map((value) => (
                <option key={value} value={value} />
              ))}
            </datalist>
          )}
        </>
      )}
    </Field>
  );
}

function parsedField(parse: (text: string) => unknown, problem: string) {
  return (props: TextProps) => (
    <TextField problem={props.value !== "" && parse(props.value) === undefined && problem} {...props} />
  );
}

/** These hold text. Convert it with the functions of lib/parse.ts. */
export const SizeField = parsedField(parseSize, "Enter a size, such as 512M or 20G.");
export const MemoryField = parsedField(parseMemory, "Enter a size of at least 1 MiB, such as 512M or 4G.");
export const TimeoutField = parsedField(parseTimeout, "Enter a duration of up to a day, such as 90s, 10m or 2h.");
export const DurationField = parsedField(parseDuration, "Enter a duration, such as 90s, 10m, 2h or 30d.");
export const BandwidthField = parsedField(parseRate, "Enter a rate, such as 50MB/s or 1Gbit/s.");
export const PairsField = parsedField(parsePairs, "Enter KEY=VALUE pairs, separated by commas.");

/** A number of `unit`, or a value with another unit. Convert it with `parseIn`. */
export function UnitField({ label, unit, min = 0, ...rest }: TextProps & { unit: string; min?: number }) {
  const isValid = rest.value === "" || (parseIn(unit, rest.value) ?? -1) >= min;
  const problem = `Enter a whole number of at least ${min} ${unit}, or its equivalent in another unit.`;
  return <TextField label={`${label} (${unit})`} problem={!isValid && problem} {...rest} />;
}

/** A whole number, held as text so that it can be empty. */
export function NumberField(
  props: FieldProps & Binding<string> & { min?: number; max?: number; placeholder?: string },
) {
  const { label, hint, onChange, ...rest } = props;
  return (
    <Field label={label} hint={hint}>
      {(ids) => <input {...ids} min={0} {...rest} type="number" onInput={(e) => onChange(e.currentTarget.value)} />}
    </Field>
  );
}

/** A value, or a value and its text. */
export type Option<Value extends string> = Value | readonly [Value, string];

const optionParts = <Value extends string>(option: Option<Value>): readonly [Value, string] =>
  typeof option === "string" ? [option, option] : option;

export function SelectField<Value extends string>(
  props: FieldProps & Binding<Value> & { options: readonly Option<NoInfer<Value>>[] },
) {
  const { label, hint, onChange, options, ...rest } = props;
  return (
    <Field label={label} hint={hint}>
      {(ids) => (
        <select {...ids} {...rest} onChange={(event) => onChange(event.currentTarget.value as Value)}>
          {options.map(optionParts).map(([value, text]) => (
            <option key={value} value={value}>
              {text}
            </option>
          ))}
        </select>
      )}
    </Field>
  );
}

export function CheckField({ label, hint, value, onChange, ...rest }: FieldProps & Binding<boolean>) {
  const id = useId();
  return (
    <div class="check">
      <input
        {...rest}
        id={id}
        type="checkbox"
        checked={value}
        aria-describedby={hint ? `${id}-hint` : undefined}
        onChange={(event) => onChange(event.currentTarget.checked)}
      />
      <label for={id}>{label}</label>
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

/** Selects any number of a few options. */
export function ChoicesField(props: FieldProps & Binding<string[]> & { options: readonly string[] }) {
  const { label, hint, value, onChange, options } = props;
  const toggle = (option: string) =>
    onChange(value.includes(option) ? value.filter((other) => other !== option) : [...value, option]);
  return (
    <fieldset class="field" disabled={props.disabled}>
      <legend>{label}</legend>
      <div class="choices">
        {[...new Set([...options, ...value])].map((option) => (
          <label key={option}>
            <input type="checkbox" checked={value.includes(option)} onChange={() => toggle(option)} />
            {option}
          </label>
        ))}
        {options.length + value.length === 0 && <span class="muted">None available</span>}
      </div>
      {hint && <small>{hint}</small>}
    </fieldset>
  );
}

/** Places fields side by side, if there is room. `wide` is for long labels or values. */
export function FieldRow({ wide, children }: { wide?: boolean; children: ComponentChildren }) {
  return <div class={wide ? "field-row wide" : "field-row"}>{children}</div>;
}

/** Hides rarely needed fields until the user asks for them. */
export function Advanced({ title = "Advanced", children }: { title?: string; children: ComponentChildren }) {
  return (
    <details class="advanced">
      <summary>{title}</summary>
      <div class="stack">{children}</div>
    </details>
  );
}

/** A filter above a table. */
export function FilterInput({ label, value, onChange }: { label: string } & Binding<string>) {
  return (
    <input
      type="search"
      class="filter"
      aria-label={label}
      placeholder={label}
      value={value}
      onInput={(event) => onChange(event.currentTarget.value)}
    />
  );
}

/** A choice above a table. */
export function FilterSelect(props: { label: string; options: readonly Option<string>[] } & Binding<string>) {
  return (
    <select
      aria-label={props.label}
      value={props.value}
      onChange={(event) => props.onChange(event.currentTarget.value)}
    >
      {props.options.map(optionParts).map(([value, text]) => (
        <option key={value} value={value}>
          {text}
        </option>
      ))}
    </select>
  );
}
