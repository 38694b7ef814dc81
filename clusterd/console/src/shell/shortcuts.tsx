// Global keyboard shortcuts, and the dialog that lists them.
import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { href, navigate } from "../lib/router";
import { Dialog, openDialog } from "../ui/dialog";
import { CheckField } from "../ui/form";
import { openSearch } from "./search";
import { SECTIONS } from "./sections";

/** How long after `g` the second key is accepted. */
const SEQUENCE_MS = 1500;
/** Keys that are typed here belong to a field, a dialog or a guest. */
const TYPING = "input, textarea, select, dialog, canvas, [data-captures-keys]";
const STORAGE_KEY = "baton-shortcuts";

// Single-key shortcuts interfere with speech input, so WCAG requires a way to turn them off.
const enabled = signal(localStorage.getItem(STORAGE_KEY) !== "off");

export function useShortcuts() {
  useEffect(() => {
    let goPressedAt = -Infinity;
    const onKey = (event: KeyboardEvent) => {
      if (!enabled.value || event.ctrlKey || event.metaKey || event.altKey) return;
      if (event.target instanceof Element && event.target.closest(TYPING)) return;
      const going = event.timeStamp - goPressedAt < SEQUENCE_MS;
      const section = going ? SECTIONS.find(({ key }) => key === event.key) : undefined;
      goPressedAt = event.key === "g" ? event.timeStamp : -Infinity;
      if (section) navigate(href(section.path));
      else if (event.key === "/") openSearch();
      else if (event.key === "?") openHelp();
      else return;
      event.preventDefault();
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, []);
}

export const openHelp = () => openDialog(<Help />);

function Help() {
  const shortcuts: [string, string[]][] = [
    ["Search", ["/"]],
    ["Show this list", ["?"]],
    ["Close a dialog", ["Esc"]],
    ...SECTIONS.map(({ title, key }): [string, string[]] => [title, ["g", key]]),
  ];
  const enable = (on: boolean) => {
    enabled.value = on;
    localStorage.setItem(STORAGE_KEY, on ? "on" : "off");
  };
  return (
    <Dialog title="Keyboard shortcuts">
      <dl class="shortcuts">
        {shortcuts.map(([action, keys]) => (
          <div key={action}>
            <dt>{action}</dt>
            <dd>
              {keys.map((key) => (
                <kbd key={key}>{key}</kbd>
              ))}
            </dd>
          </div>
        ))}
      </dl>
      <CheckField label="Enable keyboard shortcuts" value={enabled.value} onChange={enable} />
    </Dialog>
  );
}
