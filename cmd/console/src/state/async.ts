import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { toError } from "../api/errors";
import { connection } from "../api/http";
import { useStore } from "./store";

export interface Loadable<T> {
  data?: T;
  error?: Error;
}

const RETRY_MS = 5000;
/** A slow request is repeated less often, so that an open tab keeps the server busy for a tenth of the time at most. */
const IDLE_FACTOR = 9;

interface Refresh {
  everyMs?: number;
  /** Loads again when this changes, and keeps the old data meanwhile. */
  revision?: unknown;
}

/** Loads what `key` identifies, and again after an error or a reconnection. Without a key it loads nothing. */
export function useAsync<T>(
  key: string | undefined,
  load: (signal: AbortSignal) => Promise<T>,
  { everyMs, revision }: Refresh = {},
): Loadable<T> {
  const [state, setState] = useState<Loadable<T> & { key?: string }>({});
  const latestLoad = useLatest(load);
  const connected = useStore(connection) === undefined;
  useLayoutEffect(() => {
    if (key === undefined || !connected) return;
    const controller = new AbortController();
    let timer: number | undefined;
    const schedule = (ms: number) => {
      timer = window.setTimeout(() => {
        if (document.hidden) schedule(RETRY_MS);
        else void run();
      }, ms);
    };
    const run = async () => {
      const start = performance.now();
      const result: Loadable<T> = await latestLoad.current(controller.signal).then(
        (data) => ({ data }),
        (error: unknown) => ({ error: toError(error) }),
      );
      if (controller.signal.aborted) return;
      setState((old) => ({ key, data: old.key === key ? old.data : undefined, ...result }));
      const waitMs = result.error ? RETRY_MS : everyMs;
      if (waitMs) schedule(Math.max(waitMs, IDLE_FACTOR * (performance.now() - start)));
    };
    void run();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [key, everyMs, revision, connected, latestLoad]);
  return state.key === key ? state : {};
}

/** Tracks an operation that the user starts. */
export function useTask() {
  const [state, setState] = useState<{ busy?: boolean; error?: Error }>({});
  const run = (task: () => Promise<void>) => {
    if (state.busy) return;
    setState({ busy: true });
    task().then(
      () => setState({}),
      (error: unknown) => setState({ error: toError(error) }),
    );
  };
  return { ...state, run, reset: () => setState({}) };
}

/** Lets a long-lived callback read the value of the most recent render. */
export function useLatest<T>(value: T): { readonly current: T } {
  const ref = useRef(value);
  ref.current = value;
  return ref;
}
