// Trades a one-time code for the bearer token, and shares the token with other tabs of the same origin.
import { setParams } from "../state/router";
import { Store } from "../state/store";
import { responseError, toError, unreachable } from "./errors";

const TOKEN_KEY = "token";
/** How long a new tab waits for an open one before it shows the login page. A later answer still counts. */
const HANDOVER_MS = 300;

export const session = new Store<{ token?: string; pending?: boolean; error?: Error }>({ pending: true });

/** A message without a token asks for one. */
const tabs = new BroadcastChannel("session");

export async function startSession(): Promise<void> {
  tabs.onmessage = ({ data }: MessageEvent<{ token?: string }>) => {
    const { token } = session.value;
    if (data.token && !token) setToken(data.token);
    else if (!data.token && token) tabs.postMessage({ token });
  };
  addEventListener("hashchange", () => void redeemFragment());
  await redeemFragment();
  const stored = sessionStorage.getItem(TOKEN_KEY);
  if (stored) {
    setToken(stored);
    return;
  }
  tabs.postMessage({});
  setTimeout(() => session.set({ ...session.value, pending: false }), HANDOVER_MS);
}

export async function logIn(code: string): Promise<void> {
  try {
    const headers = { "Content-Type": "application/json" };
    const response = await fetch("/session", { method: "POST", headers, body: JSON.stringify({ code }) }).catch(() =>
      Promise.reject(unreachable()),
    );
    if (!response.ok) throw await responseError(response);
    const { token } = (await response.json()) as { token: string };
    setToken(token);
    tabs.postMessage({ token });
  } catch (error) {
    session.set({ ...session.value, error: toError(error) });
  }
}

/** Drops a token that was rejected, unless a new login has replaced it already. */
export function expire(token: string): void {
  if (session.value.token !== token) return;
  sessionStorage.removeItem(TOKEN_KEY);
  session.set({ error: new Error("Your session has ended. Log in with a new link.") });
  tabs.postMessage({});
}

function setToken(token: string): void {
  sessionStorage.setItem(TOKEN_KEY, token);
  session.set({ token });
}

async function redeemFragment(): Promise<void> {
  const code = /^#code=(.*)/.exec(location.hash)?.[1];
  if (code === undefined) return;
  // Writing the current route back keeps the user's place, and takes the code out of the address bar.
  setParams({});
  await logIn(code);
}
