// Shows the cluster settings by group, and edits one group at a time.
import { Pencil } from "lucide-preact";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { number } from "../../lib/format";
import { parseIn } from "../../lib/parse";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { type Binding, CheckField, NumberField, SelectField, TextField, UnitField, useForm } from "../../ui/form";
import { Card } from "../../ui/layout";
import { Loaded } from "../../ui/states";
import { toast } from "../../ui/toast";
import { GROUPS, type Name, type Setting, SETTINGS } from "./catalog";
import "./values.css";

type Settings = Schema<"Settings">;
type Value = Settings[Name];

const namesIn = (group: string) => (Object.keys(SETTINGS) as Name[]).filter((name) => SETTINGS[name].group === group);

function show(value: Value, { unit = "", zero }: Setting): string {
  if (typeof value === "boolean") return value ? "On" : "Off";
  if (!value && zero) return zero;
  return `${typeof value === "number" ? number(value) : (value ?? "")} ${unit}`;
}

export function Values() {
  const query = useQuery("SettingsGet", {});
  const card = (settings: Settings, group: string) => (
    <Card
      key={group}
      flush
      title={group}
      actions={
        <Button
          small
          icon={Pencil}
          operation="SettingsSet"
          label={`Edit ${group}`}
          onClick={() => openDialog(<EditDialog group={group} settings={settings} />)}
        >
          Edit
        </Button>
      }
    >
      <dl class="settings">
        {namesIn(group).map((name) => (
          <div key={name}>
            <dt title={name}>
              {SETTINGS[name].title}
              <small>{SETTINGS[name].hint}</small>
            </dt>
            <dd>{show(settings[name], SETTINGS[name])}</dd>
          </div>
        ))}
      </dl>
    </Card>
  );
  return (
    <Loaded query={query}>
      {(settings) => <div class="settings-groups">{GROUPS.map((group) => card(settings, group))}</div>}
    </Loaded>
  );
}

/** Converts a field's text to the type of the setting's current value. */
function typed(text: string, like: Value, { unit }: Setting): Value | undefined {
  if (typeof like === "boolean") return text === "true";
  if (unit) return parseIn(unit, text);
  return typeof like === "number" ? Number(text) : text;
}

function EditDialog({ group, settings }: { group: string; settings: Settings }) {
  const names = namesIn(group);
  const initial = Object.fromEntries(names.map((name) => [name, String(settings[name] ?? "")])) as Record<Name, string>;
  const { values, field } = useForm(initial);
  const consent = useForm({ prune: false });
  const lowers = Number(values.backups_kept) < Number(settings.backups_kept);
  const prune = lowers && consent.values.prune;
  const changed = names.filter((name) => values[name] !== initial[name]);
  const submit = async () => {
    await call("SettingsSet", {
      query: { prune },
      body: Object.fromEntries(changed.map((name) => [name, typed(values[name], settings[name], SETTINGS[name])])),
    });
    toast("Saved the settings");
  };
  return (
    <FormDialog
      wide={names.length > 6}
      title={group}
      action="Save"
      operation="SettingsSet"
      disabled={changed.length === 0 && "Nothing has changed"}
      command={clusterctl(
        "cluster set",
        changed.length > 0 ? changed.map((name) => `${name}=${values[name]}`) : ["SETTING=VALUE"],
        { prune },
      )}
      onSubmit={submit}
    >
      <div class="settings-fields">
        {names.map((name) => (
          <SettingField key={name} setting={SETTINGS[name]} like={settings[name]} {...field(name)} />
        ))}
      </div>
      {lowers && <CheckField required label="Delete the backups that are no longer kept" {...consent.field("prune")} />}
    </FormDialog>
  );
}

function SettingField({ setting, like, ...binding }: { setting: Setting; like: Value } & Binding<string>) {
  const { title, hint, unit, zero, options } = setting;
  const special = zero ? ` ${typeof like === "number" ? "0" : "Empty"}: ${zero.toLowerCase()}.` : "";
  const props = { label: title, hint: hint + special, ...binding };
  if (typeof like === "boolean")
    return (
      <SelectField
        {...props}
        options={[
          ["true", "On"],
          ["false", "Off"],
        ]}
      />
    );
  if (unit) return <UnitField {...props} unit={unit} required />;
  if (options) return <SelectField {...props} options={options} />;
  return typeof like === "number" ? <NumberField {...props} required /> : <TextField {...props} />;
}
