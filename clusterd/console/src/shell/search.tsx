// Finds a page, VM, node or volume by name, and a VM by tag or IP address too.
import { Database, type LucideIcon, Monitor, Server } from "lucide-preact";
import { useState } from "preact/hooks";
import { knownNode } from "../api/known";
import { ONCE, useQuery } from "../api/query";
import { useVms } from "../api/vms";
import { href, navigate } from "../lib/router";
import { closeDialog, Dialog, openDialog } from "../ui/dialog";
import { SECTIONS } from "./sections";

const RESULTS_MAX = 9;

interface Result {
  name: string;
  detail: string;
  icon: LucideIcon;
  target: string;
  aliases?: string[];
}

export const openSearch = () => openDialog(<Search />);

function useResults(text: string): Result[] {
  const vms = useVms().data ?? [];
  const nodes = useQuery("NodeList", {}, ONCE).data?.nodes ?? [];
  const volumes = useQuery("VolumeList", {}, ONCE).data?.volumes ?? [];
  const all: Result[] = [
    ...SECTIONS.map(({ title, icon, path }) => ({ name: title, detail: "Page", icon, target: href(path) })),
    ...nodes
      .map(knownNode)
      .map(({ name, state }) => ({ name, detail: `Node, ${state}`, icon: Server, target: href("nodes", name) })),
    ...volumes.map(({ name }) => ({
      name,
      detail: "Volume",
      icon: Database,
      target: href("storage", "volumes", name),
    })),
    ...vms.map(({ name, state, addresses, spec }) => ({
      name,
      detail: `VM, ${state}`,
      icon: Monitor,
      target: href("vms", name),
      aliases: [...addresses, ...(spec?.tags ?? [])],
    })),
  ];
  const rank = ({ name }: Result) => Number(name.toLowerCase() === text) + Number(name.toLowerCase().startsWith(text));
  return all
    .filter(({ name, aliases = [] }) => [name, ...aliases].some((word) => word.toLowerCase().includes(text)))
    .sort((a, b) => rank(b) - rank(a))
    .slice(0, RESULTS_MAX);
}

function Search() {
  const [text, setText] = useState("");
  const [active, setActive] = useState(0);
  const results = useResults(text.trim().toLowerCase());

  const open = (result: Result | undefined) => {
    if (!result) return;
    closeDialog();
    navigate(result.target);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: results.length - 1 }[event.key];
    if (step !== undefined) setActive((active + step) % results.length || 0);
    else if (event.key === "Enter") open(results[active]);
    else return;
    event.preventDefault();
  };

  return (
    <Dialog title="Search">
      <input
        type="text"
        role="combobox"
        aria-label="Search"
        aria-expanded={results.length > 0}
        aria-controls="search-results"
        aria-activedescendant={results[active] && `search-result-${active}`}
        list={undefined}
        placeholder="VM, tag, IP address, node, volume or page"
        value={text}
        onKeyDown={onKeyDown}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setActive(0);
        }}
      />
      <div class="search-results">
        <div id="search-results" role="listbox" aria-label="Results" hidden={results.length === 0}>
          {results.map((result, index) => (
            <div
              key={result.target}
              id={`search-result-${index}`}
              role="option"
              aria-selected={index === active}
              onClick={() => open(result)}
            >
              <result.icon />
              {result.name}
              <small>{result.detail}</small>
            </div>
          ))}
        </div>
        {results.length === 0 && <p role="status">Nothing matches.</p>}
      </div>
    </Dialog>
  );
}
