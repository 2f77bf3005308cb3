// Watches and logs share one WebSocket, because a browser opens only six HTTP connections to an origin.
import { ApiError, type Status, toError, unreachable } from "./errors";
import { checkConnection, openSocket } from "./http";

interface Message {
  id: number;
  open?: boolean;
  data?: string;
  end?: boolean;
  error?: Status;
}

interface StreamOptions {
  path: string;
  accept?: string;
  signal: AbortSignal;
  onOpen?: () => void;
  onLine: (line: string) => void;
}

const handlers = new Map<number, (message: Message) => void>();
let shared: Promise<WebSocket> | undefined;
let nextId = 1;

/** Resolves when the response ends or is aborted. Rejects if it fails, or if `onLine` throws. */
export async function stream({ path, accept, signal, onOpen, onLine }: StreamOptions): Promise<void> {
  const socket = await (shared ??= connect());
  if (signal.aborted) return;
  const id = nextId++;
  let abort = () => {};
  try {
    await new Promise<void>((resolve, reject) => {
      abort = resolve;
      signal.addEventListener("abort", abort);
      handlers.set(id, ({ open, data = "", end, error }) => {
        try {
          if (error) throw new ApiError(error);
          if (open) onOpen?.();
          for (const line of data.split("\n")) if (line) onLine(line);
          if (end) resolve();
        } catch (error) {
          reject(toError(error));
        }
      });
      socket.send(JSON.stringify({ id, path, accept }));
    });
  } finally {
    handlers.delete(id);
    signal.removeEventListener("abort", abort);
    if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify({ id, cancel: true }));
  }
}

function connect(): Promise<WebSocket> {
  return new Promise((resolve, reject) => {
    const socket = openSocket("/streams", "streams");
    socket.onopen = () => resolve(socket);
    socket.onmessage = ({ data }: MessageEvent<string>) => {
      const message = JSON.parse(data) as Message;
      if (message.error?.code === 502) void checkConnection();
      handlers.get(message.id)?.(message);
    };
    socket.onclose = () => {
      shared = undefined;
      reject(unreachable());
      for (const [id, handle] of handlers) handle({ id, error: unreachable() });
      void checkConnection();
    };
  });
}
