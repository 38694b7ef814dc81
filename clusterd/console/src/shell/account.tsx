// Lets a local user change the password or the second factor. Both changes are sign-ins with further fields.
import { KeyRound, Smartphone, UserRound } from "lucide-preact";
import { clusterctl } from "../lib/command";
import { FormDialog, openDialog } from "../ui/dialog";
import { type Binding, TextField, useForm } from "../ui/form";
import { Menu, MenuItem } from "../ui/menu";
import { NewPasswordFields } from "../ui/new-password";
import { toast } from "../ui/toast";
import { advance, type Pending, SecondFactorFields, withCodes } from "./sign-in/second-factor";

const PASSWORD = { title: "Change password", flag: "change-password", done: "Changed your password" };
const SECOND_FACTOR = { title: "Set up a second factor", flag: "set-up-totp", done: "Set up your second factor" };

type Change = typeof PASSWORD;

const dialogProps = ({ title, flag }: Change, user: string) => ({
  title,
  command: clusterctl("login", [], { user, [flag]: true }),
});

async function submit(change: Change, pending: Pending) {
  const more = await advance(pending);
  if (more) openDialog(<StepDialog change={change} pending={more} />);
  else toast(change.done);
}

export function AccountMenu({ user }: { user: string }) {
  return (
    <Menu label="Account" icon={UserRound} ghost>
      <MenuItem icon={KeyRound} onClick={() => openDialog(<PasswordDialog user={user} />)}>
        Change password
      </MenuItem>
      <MenuItem icon={Smartphone} onClick={() => openDialog(<SecondFactorDialog user={user} />)}>
        Set up or replace second factor
      </MenuItem>
    </Menu>
  );
}

function CurrentPassword({ user, ...password }: { user: string } & Binding<string>) {
  return (
    <>
      <TextField label="Current password" autocomplete="current-password" secret required {...password} />
      {/* Tells password managers which entry to use. */}
      <input type="text" name="username" autocomplete="username" value={user} readOnly hidden />
    </>
  );
}

function PasswordDialog({ user }: { user: string }) {
  const { values, field } = useForm({ password: "", new_password: "" });
  return (
    <FormDialog
      {...dialogProps(PASSWORD, user)}
      action="Change password"
      onSubmit={() => submit(PASSWORD, { proof: { user, ...values } })}
    >
      <p>Your other sessions will end.</p>
      <CurrentPassword user={user} {...field("password")} />
      <NewPasswordFields label="New password" {...field("new_password")} />
    </FormDialog>
  );
}

function SecondFactorDialog({ user }: { user: string }) {
  const { values, field } = useForm({ password: "" });
  return (
    <FormDialog
      {...dialogProps(SECOND_FACTOR, user)}
      action="Continue"
      onSubmit={() => submit(SECOND_FACTOR, { proof: { user, ...values, set_up_totp: true } })}
    >
      <p>
        Each sign-in will also need a one-time code from an authenticator app. This replaces an existing second factor
        and its recovery codes, and ends your other sessions.
      </p>
      <CurrentPassword user={user} {...field("password")} />
    </FormDialog>
  );
}

function StepDialog({ change, pending }: { change: Change; pending: Pending }) {
  const { values, field } = useForm({ code: "", totp_code: pending.proof.totp_code ?? "" });
  return (
    <FormDialog
      {...dialogProps(change, pending.proof.user)}
      action="Verify"
      onSubmit={() => submit(change, withCodes(pending, values))}
    >
      <SecondFactorFields pending={pending} code={field("code")} newCode={field("totp_code")} />
    </FormDialog>
  );
}
