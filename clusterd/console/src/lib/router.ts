// Keeps the current page in the URL's fragment, such as `#/nodes/n1?tab=checks`.
import { signal } from "@preact/signals";

function parse() {
  const [path = "", search = ""] = location.hash.replace(/^#\/?/, "").split("?");
  return { segments: path.split("/").filter(Boolean).map(decode), query: new URLSearchParams(search) };
}

function decode(segment: string) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

export const route = signal(parse());
addEventListener("hashchange", () => (route.value = parse()));

/** The props of a section's page: the path segments after the section's name. */
export interface PageProps {
  path: string[];
}

/** `href("vms", name)` is `#/vms/NAME`. */
export const href = (...segments: string[]) => `#/${segments.map(encodeURIComponent).join("/")}`;

export const withQuery = (target: string, query: URLSearchParams) =>
  query.size > 0 ? `${target}?${query.toString()}` : target;

export function navigate(target: string, { replace = false } = {}) {
  if (replace) history.replaceState(null, "", target);
  else history.pushState(null, "", target);
  route.value = parse();
}

/** Returns a query parameter and its setter, for filters that belong in the URL. */
export function queryParameter(name: string): [string, (value: string) => void] {
  const set = (value: string) => {
    const { segments, query } = parse();
    if (value) query.set(name, value);
    else query.delete(name);
    navigate(withQuery(href(...segments), query), { replace: true });
  };
  return [route.value.query.get(name) ?? "", set];
}

const SECTIONS = new Map([
  ["vm", ["vms"]],
  ["node", ["nodes"]],
  ["volume", ["storage", "volumes"]],
  ["migration", ["migrations"]],
]);

/** Returns the page of an object such as `vm/db-1`, if it has one. */
export function objectHref(object: string): string | undefined {
  const [kind = "", name] = object.split("/");
  const section = SECTIONS.get(kind);
  return section && name ? href(...section, name) : undefined;
}
