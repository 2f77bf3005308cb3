// The client side of the `v5.channel.k8s.io` protocol: the first byte of a message names its channel.
import type { Status } from "../api/errors";
import { openSocket } from "../api/http";

const CHANNEL = { stdin: 0, status: 3, resize: 4 };
const SHELL = ["sh", "-c", "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh"];

interface Handlers {
  onOpen: () => void;
  onOutput: (data: Uint8Array) => void;
  onEnd: (reason: string) => void;
}

export function openShell(podPath: string, container: string, { onOpen, onOutput, onEnd }: Handlers) {
  const query = new URLSearchParams({ container, stdin: "true", stdout: "true", tty: "true" });
  for (const word of SHELL) query.append("command", word);
  const socket = openSocket(`/k8s${podPath}/exec?${query.toString()}`, "v5.channel.k8s.io");
  let reason = "Cannot open a shell. Check that the container is running and that its node is reachable.";
  socket.binaryType = "arraybuffer";
  socket.onopen = () => {
    reason = "The connection to the container was lost.";
    onOpen();
  };
  socket.onmessage = ({ data }: MessageEvent<ArrayBuffer>) => {
    const message = new Uint8Array(data);
    const payload = message.subarray(1);
    if (payload.length === 0) return;
    if (message[0] !== CHANNEL.status) onOutput(payload);
    else reason = (JSON.parse(new TextDecoder().decode(payload)) as Status).message ?? "The shell has exited.";
  };
  socket.onclose = () => onEnd(reason);

  const send = (channel: number, text: string) => {
    if (socket.readyState === WebSocket.OPEN)
      socket.send(new TextEncoder().encode(String.fromCharCode(channel) + text));
  };
  return {
    write: (text: string) => send(CHANNEL.stdin, text),
    resize: ({ cols, rows }: { cols: number; rows: number }) =>
      send(CHANNEL.resize, JSON.stringify({ Width: cols, Height: rows })),
    close: () => {
      socket.onclose = null;
      socket.close();
    },
  };
}
