// The bar above each page: search, the cluster's health, the theme and the user.
import { Keyboard, LogOut, Menu as MenuIcon, Moon, Search, Sun } from "lucide-preact";
import { signOut } from "../api/session";
import { cluster, handover, reachable, session } from "../api/state";
import { count } from "../lib/format";
import { href } from "../lib/router";
import { theme, toggleTheme } from "../lib/theme";
import type { Tone } from "../ui/badge";
import { Button } from "../ui/button";
import { AccountMenu } from "./account";
import { openSearch } from "./search";
import { openHelp } from "./shortcuts";
import { SIDEBAR_ID } from "./sidebar";

function health(): [Tone, string] {
  if (!reachable.value) return ["warn", "Reconnecting"];
  if (!cluster.value) return ["neutral", "Connecting"];
  const { quorum, alerts } = cluster.value;
  if (!quorum) return ["bad", "No quorum"];
  return alerts.length > 0 ? ["warn", count(alerts.length, "alert")] : ["ok", "Healthy"];
}

export function TopBar() {
  const [tone, text] = health();
  const dark = theme.value === "dark";
  const { user, role, tags = [] } = session.value ?? {};
  const { person, realm } = handover.value ?? {};
  return (
    <div class="top-bar">
      <button type="button" class="button ghost icon drawer-button" aria-label="Navigation" popovertarget={SIDEBAR_ID}>
        <MenuIcon />
      </button>
      <button type="button" class="search-button" aria-label="Search" aria-keyshortcuts="/" onClick={openSearch}>
        <Search />
        <span>Search</span>
        <kbd aria-hidden="true">/</kbd>
      </button>
      <a class={`badge state ${tone}`} href={href()}>
        {text}
      </a>
      <span class="wide-only">
        <Button variant="ghost" icon={Keyboard} label="Keyboard shortcuts" onClick={openHelp} />
      </span>
      <Button
        variant="ghost"
        icon={dark ? Sun : Moon}
        label={`Use the ${dark ? "light" : "dark"} theme`}
        onClick={toggleTheme}
      />
      <span class="user wide-only">
        <strong title={user}>{person ?? user}</strong>
        <span>{tags.length > 0 ? `${role ?? ""} of ${tags.join(", ")}` : role}</span>
      </span>
      {realm === "local" && person && <AccountMenu user={person} />}
      <Button variant="ghost" icon={LogOut} label="Sign out" onClick={signOut} />
    </div>
  );
}
