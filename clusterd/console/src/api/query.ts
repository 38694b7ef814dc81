// Hooks that load data and keep it current.
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, call } from "./client";
import { keepFresh, type RefreshOptions } from "./refresh";
import type { Operation, Reply, Request, RequestArgument } from "./types";

/** While the first load runs, `data` and `error` are both unset. */
export interface Query<Data> {
  data: Data | undefined;
  error: Error | undefined;
  reload: () => void;
}

/** Options for data that is loaded once, such as a dry run. */
export const ONCE: RefreshOptions = { on: [], everyMs: 0 };

/** Loads an operation's reply. A `null` request loads nothing. */
export function useQuery<Op extends Operation>(
  operation: Op,
  request: Request<Op> | null,
  options?: RefreshOptions,
): Query<Reply<Op>> {
  const key = request && operation + JSON.stringify(request);
  return useLoad(key, (signal) => call(operation, ...([{ ...request, signal }] as RequestArgument<Op>)), options);
}

/** Loads anything. A new `key` discards the data and loads again; a `null` key loads nothing. */
export function useLoad<Data>(
  key: string | null,
  load: (signal: AbortSignal) => Promise<Data>,
  options?: RefreshOptions,
): Query<Data> {
  const [state, setState] = useState<{ key: string; data?: Data; error?: Error }>();
  const latest = useRef({ load, options });
  latest.current = { load, options };
  const reload = useRef<(() => void) | undefined>(undefined);
  const optionsKey = JSON.stringify(options);

  useEffect(() => {
    if (key === null) return;
    const { refresh, stop } = keepFresh(async (signal) => {
      try {
        const data = await latest.current.load(signal);
        if (!signal.aborted) setState({ key, data });
      } catch (error) {
        if (signal.aborted) return;
        setState((old) => ({
          key,
          data: old?.key === key && isOutage(error) ? old.data : undefined,
          error: error as Error,
        }));
      }
    }, latest.current.options);
    reload.current = refresh;
    return stop;
  }, [key, optionsKey]);

  const current = state?.key === key ? state : undefined;
  return { data: current?.data, error: current?.error, reload: () => reload.current?.() };
}

/** During an outage, the last data stays visible under the shell's banner. */
export function isOutage(error: unknown): boolean {
  return error instanceof ApiError && (error.status === 0 || error.code === "E-NOQUORUM");
}
