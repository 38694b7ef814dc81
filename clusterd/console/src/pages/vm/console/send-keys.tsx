// Sends key combinations that the browser would keep for itself, and types text into a guest.
import { signal } from "@preact/signals";
import { ClipboardPaste, Keyboard } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { number } from "../../../lib/format";
import { Meter } from "../../../ui/badge";
import { Button } from "../../../ui/button";
import { FormDialog, openDialog } from "../../../ui/dialog";
import { SelectField, TextField } from "../../../ui/form";
import { Menu, MenuItem } from "../../../ui/menu";
import { keysOf, type Layout, LAYOUTS, MODIFIERS, NAMED_KEYS, parseCombination } from "./keyboard";
import type { Session } from "./link";

const COMBINATIONS = [
  ...["Ctrl+Alt+F1", "Ctrl+Alt+F2", "Ctrl+Alt+F3", "Ctrl+Alt+F7"],
  ...["Alt+Tab", "Alt+F4", "Ctrl+Shift+Esc", "Windows", "Windows+R"],
];
/** QEMU passes on a key event every 10 ms, and a capital letter has four. It drops events that pile up. */
const CHARACTER_MS = 45;
/** Typing this much takes three minutes. */
const CHARACTERS_MAX = 4000;
const DISCONNECTED = "The screen is not connected.";

/** The guest's layout, as last chosen in this tab. */
const layout = signal<Layout>("English (US)");

interface Props {
  session: () => Session | undefined;
}

function press(session: Session | undefined, combination: string) {
  if (!session?.press?.(parseCombination(combination, layout.value) ?? [])) throw new Error(DISCONNECTED);
  // A menu or dialog returns the focus to its button when it closes.
  setTimeout(() => session.focus());
}

export function KeyButtons({ session, connected }: Props & { connected: boolean }) {
  const disabled = !connected && "Not connected";
  const item = (keys: string) => ({ children: keys, disabled, onClick: () => press(session(), keys) });
  return (
    <>
      <Button small {...item("Ctrl+Alt+Del")} />
      <Menu small ghost={false} icon={Keyboard} label="Key combinations" text="Send keys">
        {COMBINATIONS.map((keys) => (
          <MenuItem key={keys} {...item(keys)} />
        ))}
        <hr />
        <MenuItem disabled={disabled} onClick={() => openDialog(<CombinationDialog session={session} />)}>
          Other keys
        </MenuItem>
      </Menu>
      <Button
        small
        icon={ClipboardPaste}
        disabled={disabled}
        onClick={() => openDialog(<PasteDialog session={session} />)}
      >
        Paste text
      </Button>
    </>
  );
}

function LayoutField() {
  return (
    <SelectField
      label="The guest's keyboard layout"
      options={Object.keys(LAYOUTS) as Layout[]}
      value={layout.value}
      onChange={(value) => (layout.value = value)}
    />
  );
}

function CombinationDialog({ session }: Props) {
  const [text, setText] = useState("");
  const names = Object.keys({ ...MODIFIERS, ...NAMED_KEYS }).filter((name) => !/^F\d/.test(name));
  const send = () => {
    press(session(), text);
    return Promise.resolve();
  };
  return (
    <FormDialog title="Send keys" action="Send" onSubmit={send}>
      <TextField
        required
        label="Keys"
        placeholder="Ctrl+Alt+F4"
        hint={`Join characters and these names with +: ${names.join(", ")}, F1 to F12.`}
        problem={text !== "" && !parseCombination(text, layout.value) && "One of these keys is unknown."}
        value={text}
        onChange={setText}
      />
      <LayoutField />
    </FormDialog>
  );
}

function PasteDialog({ session }: Props) {
  const [text, setText] = useState("");
  const [typed, setTyped] = useState<number>();
  const closed = useRef(false);
  useEffect(
    () => () => {
      closed.current = true;
    },
    [],
  );
  const characters = Array.from(text);
  const missing = characters.find((character) => !keysOf(character, layout.value));
  const type = async () => {
    try {
      for (const [index, character] of characters.entries()) {
        if (closed.current) return;
        if (!session()?.press?.(keysOf(character, layout.value) ?? [])) {
          setText(characters.slice(index).join(""));
          throw new Error(`${DISCONNECTED} The text above has not been typed; check the end of what has.`);
        }
        setTyped(index + 1);
        await new Promise((resolve) => setTimeout(resolve, CHARACTER_MS));
      }
      setTimeout(() => session()?.focus(), CHARACTER_MS);
    } finally {
      setTyped(undefined);
    }
  };
  const tooLong = characters.length > CHARACTERS_MAX && `Enter at most ${number(CHARACTERS_MAX)} characters.`;
  return (
    <FormDialog title="Paste text" action="Type it" onSubmit={type}>
      <TextField
        required
        label="Text"
        rows={5}
        hint="It is typed key by key, and each line end presses Enter."
        disabled={typed !== undefined}
        problem={missing === undefined ? tooLong : `This layout has no key for "${missing}".`}
        value={text}
        onChange={setText}
      />
      <LayoutField />
      {typed !== undefined && <Meter progress label="Typed" value={typed} max={characters.length} />}
    </FormDialog>
  );
}
