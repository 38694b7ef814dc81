// Shows the sign-in page or, to a signed-in user, the current section inside the shell.
import { SearchX } from "lucide-preact";
import { useEffect, useErrorBoundary, useRef } from "preact/hooks";
import { connect } from "../api/connection";
import { ONCE, useLoad } from "../api/query";
import { loadSession } from "../api/session";
import { reachable, session } from "../api/state";
import { href, route } from "../lib/router";
import { closeDialog, DialogHost } from "../ui/dialog";
import { Page } from "../ui/layout";
import { Empty, ErrorState } from "../ui/states";
import { Toasts } from "../ui/toast";
import { Banners } from "./banners";
import { SECTIONS } from "./sections";
import { useShortcuts } from "./shortcuts";
import { Sidebar } from "./sidebar";
import { SignIn } from "./sign-in";
import { TopBar } from "./top-bar";

export function App() {
  const { error, reload } = useLoad("session", loadSession, ONCE);
  if (session.value === undefined) return error ? <ErrorState error={error} retry={reload} /> : null;
  return session.value && route.value.segments[0] !== "sign-in" ? <Shell /> : <SignIn />;
}

function Shell() {
  const main = useRef<HTMLElement>(null);
  const [section = "", object] = route.value.segments;
  useEffect(connect, []);
  useEffect(() => closeDialog, []);
  useShortcuts();

  // As after a page load, reading and tabbing continue at the top of a new page. The first page keeps the skip link.
  const navigated = useRef(false);
  useEffect(() => {
    if (navigated.current && !document.activeElement?.closest(".tabs, dialog")) {
      main.current?.focus({ preventScroll: true });
      scrollTo(0, 0);
    }
    navigated.current = true;
  }, [section, object]);

  return (
    <div class="shell">
      <a
        class="skip-link"
        href="#main"
        onClick={(event) => {
          event.preventDefault();
          main.current?.focus();
        }}
      >
        Skip to content
      </a>
      <Sidebar current={section} />
      <div class="shell-content">
        <header class="shell-header">
          <TopBar />
          <Banners />
        </header>
        <main ref={main} id="main" class={reachable.value ? undefined : "stale"} tabIndex={-1}>
          <CurrentPage key={section} />
        </main>
      </div>
      <DialogHost />
      <Toasts />
    </div>
  );
}

function CurrentPage() {
  const [failure, retry] = useErrorBoundary() as [Error | undefined, () => void];
  if (failure) return <ErrorState error={failure} retry={retry} />;
  const [name = "", ...path] = route.value.segments;
  const section = SECTIONS.find((section) => section.path === name);
  if (section) return <section.page path={path} />;
  return (
    <Page title="Page not found">
      <Empty icon={SearchX} title="There is no page at this address" action={<a href={href()}>Go to the overview</a>} />
    </Page>
  );
}
