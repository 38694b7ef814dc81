// Translates key names and text into the physical keys that a guest's keyboard would send.

/** A key's X11 keysym, and its `KeyboardEvent.code`, from which noVNC takes the scan code. */
export type Key = readonly [keysym: number, code: string];

const SHIFT: Key = [0xffe1, "ShiftLeft"];
const ALT_GR: Key = [0xfe03, "AltRight"];

export const MODIFIERS: Record<string, Key> = {
  Ctrl: [0xffe3, "ControlLeft"],
  Alt: [0xffe9, "AltLeft"],
  Shift: SHIFT,
  Windows: [0xffeb, "MetaLeft"],
};

const F1 = 0xffbe;

export const NAMED_KEYS: Record<string, Key> = {
  Del: [0xffff, "Delete"],
  Backspace: [0xff08, "Backspace"],
  Tab: [0xff09, "Tab"],
  Enter: [0xff0d, "Enter"],
  Esc: [0xff1b, "Escape"],
  Space: [0x20, "Space"],
  Insert: [0xff63, "Insert"],
  Home: [0xff50, "Home"],
  End: [0xff57, "End"],
  PageUp: [0xff55, "PageUp"],
  PageDown: [0xff56, "PageDown"],
  Left: [0xff51, "ArrowLeft"],
  Up: [0xff52, "ArrowUp"],
  Right: [0xff53, "ArrowRight"],
  Down: [0xff54, "ArrowDown"],
  Print: [0xff61, "PrintScreen"],
  SysRq: [0xff15, "PrintScreen"],
  Pause: [0xff13, "Pause"],
  ...Object.fromEntries(Array.from({ length: 12 }, (_, at): [string, Key] => [`F${at + 1}`, [F1 + at, `F${at + 1}`]])),
};

const codes = (prefix: string, characters: string) => characters.split("").map((it) => prefix + it);

/** The keys that type characters, row by row. */
const CODES = [
  ...["Backquote", ...codes("Digit", "1234567890"), "Minus", "Equal"],
  ...[...codes("Key", "QWERTYUIOP"), "BracketLeft", "BracketRight"],
  ...[...codes("Key", "ASDFGHJKL"), "Semicolon", "Quote", "Backslash"],
  ...["IntlBackslash", ...codes("Key", "ZXCVBNM"), "Comma", "Period", "Slash"],
];

/** The characters of `CODES` alone, with Shift and with AltGr. A space is a dead key, or none. */
export const LAYOUTS = {
  "English (US)": [
    "`1234567890-=qwertyuiop[]asdfghjkl;'\\ zxcvbnm,./",
    '~!@#$%^&*()_+QWERTYUIOP{}ASDFGHJKL:"| ZXCVBNM<>?',
    "",
  ],
  "English (UK)": [
    "`1234567890-=qwertyuiop[]asdfghjkl;'#\\zxcvbnm,./",
    '¬!"£$%^&*()_+QWERTYUIOP{}ASDFGHJKL:@~|ZXCVBNM<>?',
    "    €",
  ],
  German: [
    " 1234567890ß qwertzuiopü+asdfghjklöä#<yxcvbnm,.-",
    "°!\"§$%&/()=? QWERTZUIOPÜ*ASDFGHJKLÖÄ'>YXCVBNM;:_",
    "  ²³   {[]}\\ @ €        ~            |",
  ],
  French: [
    " &é\"'(-è_çà)=azertyuiop $qsdfghjklmù*<wxcvbn,;:!",
    " 1234567890°+AZERTYUIOP £QSDFGHJKLM%µ>WXCVBN?./§",
    "   #{[| \\^@]}  €",
  ],
};

export type Layout = keyof typeof LAYOUTS;

const WHITE_SPACE: Record<string, Key | undefined> = {
  " ": NAMED_KEYS.Space,
  "\t": NAMED_KEYS.Tab,
  "\n": NAMED_KEYS.Enter,
};
/** Keysyms equal Latin-1. Other characters have this offset. */
const UNICODE_KEYSYMS = 0x100_0000;

/** The keys to hold together for a character, or `undefined` if the layout lacks it. */
export function keysOf(character: string, layout: Layout): Key[] | undefined {
  const blank = WHITE_SPACE[character];
  if (blank) return [blank];
  const level = LAYOUTS[layout].findIndex((characters) => characters.includes(character));
  const code = CODES[LAYOUTS[layout][level]?.indexOf(character) ?? -1];
  if (!code) return undefined;
  const point = character.codePointAt(0) ?? 0;
  return [...([[], [SHIFT], [ALT_GR]][level] ?? []), [point > 0xff ? UNICODE_KEYSYMS + point : point, code]];
}

/** Parses a combination such as `Ctrl+Alt+F2` or `Windows+R`. */
export function parseCombination(text: string, layout: Layout): Key[] | undefined {
  const named = Object.entries({ ...MODIFIERS, ...NAMED_KEYS });
  const parts = text.split(/\+(?!$)/).map((part) => {
    const name = part.trim().toLowerCase();
    const key = named.find(([known]) => known.toLowerCase() === name)?.[1];
    return key ? [key] : name.length === 1 ? keysOf(name, layout) : undefined;
  });
  return parts.every((keys) => keys !== undefined) ? parts.flat() : undefined;
}
