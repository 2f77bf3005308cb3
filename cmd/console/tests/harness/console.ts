import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { requiredEnv, stop } from "./process";

export interface ConsoleProcess {
  origin: string;
  newLink: () => Promise<string>;
  stop: () => Promise<void>;
}

/** Runs `minik8s console`. */
export async function startConsole(kubeconfig: string, port = "0"): Promise<ConsoleProcess> {
  const child = spawn(requiredEnv("MINIK8S_BINARY"), ["console", "--kubeconfig", kubeconfig, "--port", port]);
  let stderr = "";
  child.stderr.on("data", (data) => (stderr += String(data)));
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const readLink = async () => {
    const line = await lines.next();
    if (line.done) throw new Error(`minik8s console has exited: ${stderr}`);
    return line.value;
  };
  return {
    origin: new URL(await readLink()).origin,
    newLink: () => {
      child.stdin.write("\n");
      return readLink();
    },
    stop: () => stop(child),
  };
}
