import { type ChildProcess, execFile } from "node:child_process";
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

/** Only a failing test waits this long. It leaves room for a heavily loaded machine. */
export const TIMEOUT_MS = Number(process.env.TEST_TIMEOUT_MS ?? 180_000);
const POLL_MS = 200;

export function requiredEnv(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set: run this through tests/harness/host.sh`);
  return value;
}

export async function run(program: string, args: string[], input?: string): Promise<string> {
  const running = promisify(execFile)(program, args, { timeout: TIMEOUT_MS });
  running.child.stdin?.end(input);
  return (await running).stdout.trim();
}

export async function stop(child?: ChildProcess): Promise<void> {
  if (child?.kill("SIGKILL")) await once(child, "exit");
}

/** Repeats a check until it does not throw. */
export async function eventually<T>(check: () => Promise<T>): Promise<T> {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await setTimeout(POLL_MS);
    }
  }
}
