// The results of migration and placement checks.
import { CircleCheck, CircleX } from "lucide-preact";
import type { Schema } from "../../api/types";
import { Message } from "../../ui/message";

export function Checks({ label, checks }: { label: string; checks: readonly Schema<"Check">[] }) {
  return (
    <ul class="check-results" aria-label={label}>
      {checks.map(({ name, passed, detail }, index) => (
        <li key={index} class={passed ? "ok" : "bad"}>
          {passed ? <CircleCheck /> : <CircleX />}
          <strong>
            <span class="visually-hidden">{passed ? "Passed: " : "Failed: "}</span>
            {name}
          </strong>
          <span class="muted">
            <Message>{detail}</Message>
          </span>
        </li>
      ))}
    </ul>
  );
}
