// Asks for confirmation of a change that needs no input.
import type { ComponentChildren } from "preact";
import type { Operation } from "../api/types";
import { FormDialog, openDialog } from "./dialog";
import { toast } from "./toast";

interface Confirmation {
  title: string;
  /** The consequences. */
  text: ComponentChildren;
  /** The text of the button. */
  action: string;
  danger?: boolean;
  operation: Operation;
  command: string;
  run: () => Promise<unknown>;
  /** The message after success. */
  done?: string;
}

export function confirm({ text, run, done, ...dialog }: Confirmation) {
  const submit = async () => {
    await run();
    if (done) toast(done);
  };
  openDialog(
    <FormDialog {...dialog} onSubmit={submit}>
      <p>{text}</p>
    </FormDialog>,
  );
}
