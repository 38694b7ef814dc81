// Loads a component's code when it is first rendered.
import type { FunctionComponent } from "preact";
import { useEffect, useState } from "preact/hooks";
import { reachable } from "../api/state";
import { ErrorState, Loading } from "./states";

const NOT_LOADED = "This part of the console could not be downloaded. The node may be unreachable or upgraded.";

/** `lazy(() => import("./screen"))` renders that module's default export. */
export function lazy<Props extends object>(load: () => Promise<{ default: FunctionComponent<Props> }>) {
  let Component: FunctionComponent<Props> | undefined;
  return function Lazy(props: Props) {
    const [state, setState] = useState<"loading" | "loaded" | "failed">("loading");
    const connected = reachable.value;
    useEffect(() => {
      if (Component) return;
      load().then(
        (module) => {
          Component = module.default;
          setState("loaded");
        },
        () => setState("failed"),
      );
    }, [connected]);
    if (Component) return <Component {...props} />;
    // Some browsers remember a failed import until the page is reloaded.
    return state === "failed" ? (
      <ErrorState error={new Error(NOT_LOADED)} retry={() => location.reload()} />
    ) : (
      <Loading />
    );
  };
}
