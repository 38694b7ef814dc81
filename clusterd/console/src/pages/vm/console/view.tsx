// The frame around the screen and the serial console: status, buttons, and the key that leaves it.
import { Lock, Maximize, Minimize, PowerOff } from "lucide-preact";
import { useEffect, useId, useRef, useState } from "preact/hooks";
import { whyNot } from "../../../api/session";
import { capitalize, label } from "../../../lib/format";
import { StateBadge } from "../../../ui/badge";
import { Button } from "../../../ui/button";
import { Card } from "../../../ui/layout";
import { Empty, ErrorState } from "../../../ui/states";
import { actionsOf } from "../actions";
import { canStart, type Vm } from "../model";
import type { LinkState, Session } from "./link";
import { KeyButtons } from "./send-keys";

const KINDS = {
  screen: { title: "Screen", load: async () => (await import("./screen-session")).ScreenSession },
  serial: { title: "Serial console", load: async () => (await import("./serial-session")).SerialSession },
};

interface Props {
  vm: Vm;
  kind: keyof typeof KINDS;
}

export const Screen = ({ vm }: { vm: Vm }) => <Console vm={vm} kind="screen" />;
export const Serial = ({ vm }: { vm: Vm }) => <Console vm={vm} kind="serial" />;

function Console({ vm, kind }: Props) {
  const denied = whyNot("VmConsole");
  if (!denied && !canStart(vm) && vm.state !== "exported") return <Frame vm={vm} kind={kind} />;
  return (
    <Card flush>
      {denied ? (
        <Empty icon={Lock} title="Access denied">
          {denied}, because a console accepts input.
        </Empty>
      ) : (
        <Empty icon={PowerOff} title={`${vm.name} is not running`} action={<Button {...actionsOf(vm).start} />}>
          The console connects when the VM starts.
        </Empty>
      )}
    </Card>
  );
}

function Frame({ vm, kind }: Props) {
  const frame = useRef<HTMLElement>(null);
  const host = useRef<HTMLDivElement>(null);
  const session = useRef<Session | undefined>(undefined);
  const [link, setLink] = useState<LinkState>({ phase: "connecting" });
  const [error, setError] = useState<Error>();
  const [fullScreen, setFullScreen] = useState(false);
  const hintId = useId();

  useEffect(() => {
    const closed = new AbortController();
    KINDS[kind].load().then((Session) => {
      if (!closed.signal.aborted && host.current) session.current = new Session(vm.name, host.current, setLink);
    }, setError);
    document.addEventListener("fullscreenchange", () => setFullScreen(document.fullscreenElement !== null), closed);
    return () => {
      closed.abort();
      session.current?.close();
    };
  }, [vm.name, kind]);
  const leaveKeys = useLeaveKey(() => frame.current?.querySelector("button")?.focus());

  const toggleFullScreen = async () => {
    await (fullScreen ? document.exitFullscreen() : frame.current?.requestFullscreen());
    session.current?.focus();
  };

  if (error) return <ErrorState error={error} retry={() => location.reload()} />;
  const connected = link.phase === "connected";
  return (
    <section ref={frame} class="card vm-console" aria-label={KINDS[kind].title}>
      <header>
        <div class="row" role="status">
          <StateBadge state={link.phase} tone={connected ? "ok" : "warn"} />
          <span class="muted">{link.reason ? capitalize(link.reason) : vm.state !== "running" && label(vm.state)}</span>
        </div>
        <div class="row">
          <small id={hintId}>
            <kbd>Ctrl</kbd> <kbd>]</kbd> releases the keyboard
          </small>
          {kind === "screen" && <KeyButtons session={() => session.current} connected={connected} />}
          <Button small icon={fullScreen ? Minimize : Maximize} onClick={toggleFullScreen}>
            {fullScreen ? "Exit full screen" : "Full screen"}
          </Button>
        </div>
      </header>
      <div class={`vm-display ${kind}`} data-captures-keys {...leaveKeys}>
        <div
          ref={host}
          role="application"
          aria-label={`${KINDS[kind].title} of ${vm.name}`}
          aria-describedby={hintId}
          tabIndex={kind === "screen" ? 0 : undefined}
          onFocus={() => session.current?.focus()}
        />
      </div>
    </section>
  );
}

/** The guest gets the Tab key, so Ctrl+] leaves a console, as in `clusterctl vm console`. */
function useLeaveKey(leave: () => void) {
  const leaving = useRef(false);
  return {
    onKeyDownCapture: (event: KeyboardEvent) => {
      if (!event.ctrlKey || event.altKey || (event.key !== "]" && event.code !== "BracketRight")) return;
      event.preventDefault();
      event.stopPropagation();
      leaving.current = true;
    },
    // The guest must see the release of Ctrl before the focus moves, or the key stays pressed.
    onKeyUpCapture: (event: KeyboardEvent) => {
      if (!leaving.current || event.key !== "Control") return;
      leaving.current = false;
      setTimeout(leave);
    },
  };
}
