// Applies one action to many VMs, and shows the result for each.
import { type Signal, signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { isOutage } from "../../api/query";
import type { VmSummary } from "../../api/vms";
import { capitalize, count, number } from "../../lib/format";
import { Badge, Meter, ObjectLink, type Tone } from "../../ui/badge";
import { Button } from "../../ui/button";
import { Dialog, openDialog } from "../../ui/dialog";
import { Reason } from "../../ui/message";
import { type Column, Table } from "../../ui/table";
import { toast } from "../../ui/toast";

/** A browser has six connections to a node, and the page needs some of them. */
const REQUESTS_MAX = 3;
const FOLLOW_EVERY_MS = 700;

/** Reports on accepted work. It throws if the work has failed. */
export type Progress = () => Promise<{ done: boolean; text: string }>;

/** Requests the action for one VM. A text means that it is done. */
export type Action = (vm: VmSummary) => Promise<string | Progress>;

const STATES = {
  waiting: ["neutral", "Waiting"],
  working: ["info", "In progress"],
  done: ["ok", "Done"],
  failed: ["bad", "Failed"],
  skipped: ["warn", "Skipped"],
} satisfies Record<string, [Tone, string]>;

interface Result {
  vm: VmSummary;
  state: keyof typeof STATES;
  text: string;
  progress?: Progress;
}

/** Requests are sent even after the dialog has closed, but their progress is no longer followed. */
class Run {
  readonly results: Signal<Result[]>;
  shown = true;

  constructor(
    readonly title: string,
    vms: readonly VmSummary[],
    readonly action: Action,
  ) {
    this.results = signal(vms.map((vm): Result => ({ vm, state: "waiting", text: "" })));
  }

  with(...states: Result["state"][]): Result[] {
    return this.results.value.filter(({ state }) => states.includes(state));
  }

  skipWaiting(): void {
    this.results.value = this.results.value.map((it) => (it.state === "waiting" ? { ...it, state: "skipped" } : it));
  }

  async start(): Promise<void> {
    await Promise.all(Array.from({ length: REQUESTS_MAX }, () => this.sendAll()));
    while (this.shown && this.with("working").length > 0) {
      for (const result of this.with("working")) await this.follow(result);
      await new Promise((resolve) => setTimeout(resolve, FOLLOW_EVERY_MS));
    }
  }

  private set(result: Result): void {
    this.results.value = this.results.value.map((old) => (old.vm === result.vm ? result : old));
  }

  private async sendAll(): Promise<void> {
    for (let [next] = this.with("waiting"); next; [next] = this.with("waiting")) {
      const { vm } = next;
      this.set({ vm, state: "working", text: "" });
      try {
        const reply = await this.action(vm);
        if (typeof reply === "string") this.set({ vm, state: "done", text: reply });
        else this.set({ vm, state: "working", text: "Accepted", progress: reply });
      } catch (error) {
        this.fail(vm, error);
      }
    }
  }

  private async follow({ vm, progress }: Result): Promise<void> {
    if (!progress || !this.shown) return;
    try {
      const { done, text } = await progress();
      this.set({ vm, state: done ? "done" : "working", text, progress });
    } catch (error) {
      if (!isOutage(error)) this.fail(vm, error);
    }
  }

  private fail(vm: VmSummary, error: unknown): void {
    const text = (error as Error).message;
    this.set({ vm, state: "failed", text });
    if (!this.shown && this.with("failed").length === 1) toast(`${this.title}: ${vm.name} failed: ${text}`, "bad");
  }
}

export function runForAll(title: string, vms: readonly VmSummary[], action: Action): void {
  const run = new Run(title, vms, action);
  openDialog(<Results run={run} />);
  void run.start();
}

const COLUMNS: Column<Result>[] = [
  {
    title: "VM",
    width: "200px",
    value: ({ vm }) => vm.name,
    cell: ({ vm }) => <ObjectLink kind="vm" name={vm.name} />,
  },
  {
    title: "Result",
    width: "130px",
    value: ({ state }) => state,
    cell: ({ state }) => <Badge tone={STATES[state][0]}>{STATES[state][1]}</Badge>,
  },
  { title: "Details", kind: "text", cell: ({ text }) => text && <Reason text={capitalize(text)} /> },
];

function Results({ run }: { run: Run }) {
  useEffect(
    () => () => {
      run.shown = false;
    },
    [run],
  );
  const results = run.results.value;
  const [done, failed, open] = [run.with("done"), run.with("failed"), run.with("waiting", "working")];
  const unfinished = run.with("failed", "skipped").map(({ vm }) => vm);
  return (
    <Dialog wide title={run.title}>
      <div class="row spread">
        <strong role="status">
          {number(done.length)} of {count(results.length, "VM")} done
          {failed.length > 0 && `, ${number(failed.length)} failed`}
        </strong>
        {run.with("waiting").length > 0 && (
          <Button small onClick={() => run.skipWaiting()}>
            Skip the rest
          </Button>
        )}
        {open.length === 0 && unfinished.length > 0 && (
          <Button small onClick={() => runForAll(run.title, unfinished, run.action)}>
            Retry {count(unfinished.length, "VM")}
          </Button>
        )}
      </div>
      {open.length > 0 && <Meter progress label="Progress" value={results.length - open.length} max={results.length} />}
      <Table label="Results" rows={results} columns={COLUMNS} rowKey={({ vm }) => vm.id} />
      {open.length > 0 && (
        <p class="muted">The work continues if you close this dialog. Keep the tab open while VMs are waiting.</p>
      )}
    </Dialog>
  );
}
