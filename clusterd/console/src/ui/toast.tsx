// Brief messages about the result of an action.
import { signal } from "@preact/signals";
import { CircleAlert, CircleCheck, TriangleAlert, X } from "lucide-preact";
import { capitalize } from "../lib/format";
import { Message } from "./message";

const KINDS = {
  ok: { Icon: CircleCheck, shownMs: 5000 },
  warn: { Icon: TriangleAlert, shownMs: 15_000 },
  bad: { Icon: CircleAlert, shownMs: 15_000 },
};
const TOASTS_MAX = 4;

interface Toast {
  text: string;
  tone: keyof typeof KINDS;
}

const toasts = signal<Toast[]>([]);
const dismiss = (gone: Toast) => (toasts.value = toasts.value.filter((other) => other !== gone));

export function toast(text: string, tone: Toast["tone"] = "ok") {
  const added = { text, tone };
  toasts.value = [...toasts.peek().filter((other) => other.text !== text), added].slice(-TOASTS_MAX);
  setTimeout(() => dismiss(added), KINDS[tone].shownMs);
}

export function toastError(error: unknown) {
  toast(capitalize(error instanceof Error ? error.message : String(error)), "bad");
}

export function Toasts() {
  return (
    <div class="toasts" role="status" aria-label="Notifications">
      {toasts.value.map((shown) => {
        const { Icon } = KINDS[shown.tone];
        return (
          <div key={shown.text} class={`toast ${shown.tone}`}>
            <Icon />
            <p>
              <Message>{shown.text}</Message>
            </p>
            <button type="button" class="button ghost icon small" aria-label="Dismiss" onClick={() => dismiss(shown)}>
              <X />
            </button>
          </div>
        );
      })}
    </div>
  );
}
