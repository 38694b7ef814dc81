// The console's sections: their addresses, names, shortcuts and pages.
import {
  Archive,
  ArrowLeftRight,
  Bell,
  Boxes,
  CopyCheck,
  Database,
  Disc3,
  Gauge,
  Globe,
  KeyRound,
  LayoutDashboard,
  ListChecks,
  type LucideIcon,
  Monitor,
  Network,
  Scale,
  ScrollText,
  Server,
  Settings,
  ShieldCheck,
  Users,
  Waypoints,
} from "lucide-preact";
import type { FunctionComponent } from "preact";
import type { PageProps } from "../lib/router";
import Overview from "../pages/overview";
import { lazy } from "../ui/lazy";

export interface Section {
  /** The first segment of its address. */
  path: string;
  title: string;
  icon: LucideIcon;
  /** The key that opens it after `g`. */
  key: string;
  page: FunctionComponent<PageProps>;
}

type Module = Promise<{ default: FunctionComponent<PageProps> }>;

function section(path: string, title: string, icon: LucideIcon, key: string, load: () => Module): Section {
  return { path, title, icon, key, page: lazy(load) };
}

/** The sections under each heading of the sidebar. */
export const GROUPS: Record<string, Section[]> = {
  "": [
    { path: "", title: "Overview", icon: LayoutDashboard, key: "o", page: Overview },
    section("vms", "Virtual machines", Monitor, "v", () => import("../pages/vms")),
    section("nodes", "Nodes", Server, "n", () => import("../pages/nodes")),
    section("migrations", "Migrations", ArrowLeftRight, "m", () => import("../pages/migrations")),
  ],
  Resources: [
    section("storage", "Storage", Database, "s", () => import("../pages/storage")),
    section("images", "Images", Disc3, "i", () => import("../pages/images")),
    section("backups", "Backups", Archive, "b", () => import("../pages/backups")),
    section("replicas", "Replicas", CopyCheck, "d", () => import("../pages/replicas")),
    section("networks", "Networks", Network, "w", () => import("../pages/networks")),
    section("teams", "Teams", Boxes, "y", () => import("../pages/teams")),
    section("quotas", "Quotas", Gauge, "q", () => import("../pages/quotas")),
  ],
  Placement: [
    section("ha", "High availability", ShieldCheck, "h", () => import("../pages/ha")),
    section("balance", "Load balancing", Scale, "l", () => import("../pages/balance")),
    section("rules", "Rules", Waypoints, "r", () => import("../pages/rules")),
  ],
  Activity: [
    section("operations", "Operations", ListChecks, "p", () => import("../pages/operations")),
    section("events", "Events", Bell, "e", () => import("../pages/events")),
    section("audit", "Audit log", ScrollText, "a", () => import("../pages/audit")),
  ],
  Administration: [
    section("remotes", "Remotes", Globe, "x", () => import("../pages/remotes")),
    section("users", "Users and sign-in", Users, "u", () => import("../pages/users")),
    section("tokens", "Access tokens", KeyRound, "t", () => import("../pages/tokens")),
    section("settings", "Settings", Settings, "c", () => import("../pages/settings")),
  ],
};

export const SECTIONS = Object.values(GROUPS).flat();
