// The dialog that edits the port security of a network or a network interface.
import { session } from "../api/state";
import type { Schema } from "../api/types";
import { count, NONE } from "../lib/format";
import { FormDialog } from "../ui/dialog";
import { CheckField, TextField, useForm } from "../ui/form";

type Security = Schema<"PortSecurity">;

const GUARDS = [
  ["mac", "Block forged MAC addresses", undefined],
  ["ip", "Block forged IP addresses", "A guest can then use only the addresses that its own interface lists."],
  ["dhcp", "Block DHCP servers", undefined],
  ["router", "Block router advertisements", undefined],
] as const;

const items = (text: string) =>
  text
    .split(/[,;\n]/)
    .map((item) => item.trim())
    .filter(Boolean);

export function securityText(security: Security | null): string {
  if (!security) return NONE;
  const { guards, addresses, rules } = security;
  const parts = [guards.join(", "), addresses.join(", "), rules.length > 0 && count(rules.length, "rule")];
  return parts.filter(Boolean).join("; ");
}

interface Props {
  subject: string;
  operation: "NetworkSet" | "VmSet";
  security: Security | null;
  /** The settings of an interface's network. */
  inherited?: Security | null;
  /** Builds the command from the options `guards`, `addresses` and `rules`. */
  command: (options: Record<string, string>) => string;
  save: (security: Security) => Promise<unknown>;
}

export function PortSecurityDialog({ subject, operation, security, inherited, command, save }: Props) {
  const { values, field, update } = useForm({
    guards: security?.guards ?? [],
    addresses: security?.addresses.join(", ") ?? "",
    rules: security?.rules.join("\n") ?? "",
  });
  const { guards } = values;
  const edited = { guards, addresses: items(values.addresses), rules: items(values.rules) };
  const options = Object.fromEntries(Object.entries(edited).map(([name, list]) => [name, list.join() || "off"]));
  return (
    <FormDialog
      title={`Port security of ${subject}`}
      operation={operation}
      action="Save"
      command={command(options)}
      onSubmit={() => save(edited)}
    >
      <p>Traffic must pass the settings of both the network and the interface. Changes apply to running VMs.</p>
      {inherited && (
        <p class="muted">
          {`The network's guards: ${inherited.guards.join(", ") || "none"}. `}
          {`Its addresses: ${inherited.addresses.join(", ") || "none listed"}. `}
          {`Its rules: ${inherited.rules.join("; ") || "none"}.`}
        </p>
      )}
      {GUARDS.map(([guard, label, hint]) => (
        <CheckField
          key={guard}
          label={label}
          hint={hint}
          value={guards.includes(guard)}
          onChange={(isOn) => update({ guards: isOn ? [...guards, guard] : guards.filter((it) => it !== guard) })}
        />
      ))}
      <TextField
        label="Allowed source addresses"
        hint={
          session.value?.tags.length
            ? "Single addresses within those of the network, separated by commas."
            : "Addresses, subnets or ranges, such as 10.0.0.10-10.0.0.99, fd00::/64."
        }
        {...field("addresses")}
      />
      <TextField
        label="Rules"
        rows={5}
        placeholder={"allow tcp 10.0.0.0/8 local-port 22\nallow udp remote-port 53\ndeny all"}
        hint="One on each line; the first match decides. A rule covers both directions unless it says in or out."
        {...field("rules")}
      />
    </FormDialog>
  );
}
