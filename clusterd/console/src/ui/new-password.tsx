// Asks for a new password twice.
import { useState } from "preact/hooks";
import { type Binding, FieldRow, TextField } from "./form";

export function NewPasswordFields({ label, ...password }: { label: string } & Binding<string>) {
  const [repeated, setRepeated] = useState("");
  const shared = { secret: true, required: true, autocomplete: "new-password" } as const;
  return (
    <FieldRow wide>
      <TextField label={label} hint="At least 12 characters." {...shared} {...password} />
      <TextField
        label="Repeat the password"
        problem={repeated !== password.value && "The passwords differ."}
        value={repeated}
        onChange={setRepeated}
        {...shared}
      />
    </FieldRow>
  );
}
