import { spawn } from "node:child_process";
import { dirname } from "node:path";
import { createInterface } from "node:readline";
import { requiredEnv, stop } from "./process";

export interface ConsoleProcess {
  origin: string;
  newLink: () => Promise<string>;
  stop: () => Promise<void>;
}

/** Runs `minik8s console`. */
export async function startConsole(kubeconfig: string, port = "0"): Promise<ConsoleProcess> {
  // The administrator's kubeconfig is in the data directory, where the console also finds the snapshots.
  const flags = ["--kubeconfig", kubeconfig, "--data-dir", dirname(kubeconfig), "--port", port];
  const child = spawn(requiredEnv("MINIK8S_BINARY"), ["console", ...flags]);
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
