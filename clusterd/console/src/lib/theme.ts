// Selects the light or dark theme: the system's, unless the user has chosen the other.
import { computed, signal } from "@preact/signals";

const STORAGE_KEY = "baton-theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (prefersDark.matches ? "dark" : "light");

const system = signal(systemTheme());
const chosen = signal(localStorage.getItem(STORAGE_KEY));
prefersDark.addEventListener("change", () => (system.value = systemTheme()));

export const theme = computed(() => chosen.value ?? system.value);
theme.subscribe((name) => (document.documentElement.dataset.theme = name));

/** Switching back to the system's theme follows the system again. */
export function toggleTheme() {
  const next = theme.value === "dark" ? "light" : "dark";
  chosen.value = next === system.value ? null : next;
  if (chosen.value) localStorage.setItem(STORAGE_KEY, next);
  else localStorage.removeItem(STORAGE_KEY);
}
