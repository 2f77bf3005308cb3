import { type MachineProgress, type UpgradeProgress, useReport } from "../api/reports";
import type { Tone } from "../model/health";
import { Card } from "../ui/layout";
import { Notice } from "../ui/states";
import { Badge } from "../ui/values";

interface Label {
  label: string;
  tone: Tone;
}

const PHASES: Record<UpgradeProgress["phase"], Label> = {
  Upgrading: { label: "In progress", tone: "warning" },
  Stopped: { label: "Stopped", tone: "error" },
  Completed: { label: "Completed", tone: "ok" },
  RollingBack: { label: "Rolling back", tone: "warning" },
  RollbackStopped: { label: "Rollback stopped", tone: "error" },
  RolledBack: { label: "Rolled back", tone: "neutral" },
};

/** The progress of `minik8s upgrade`, while anything remains to be done. */
export function UpgradeCard() {
  const upgrade = useReport("status").data?.upgrade;
  if (!upgrade) return null;
  const { version, phase, message, machines } = upgrade;
  if ((phase === "Completed" || phase === "RolledBack") && !machines.some(({ late }) => late)) return null;
  return (
    <Card title={`Upgrade to ${version}`} aside={<Badge {...PHASES[phase]} />}>
      {message && <Notice tone="error">{message}</Notice>}
      <ul class="items">
        {machines.map((machine, index) => (
          <li key={index} class="row">
            <div class="grow">
              <p>
                <strong>{machine.name}</strong>
              </p>
              <small>
                {[machine.server ? "Server" : "Agent", machine.version, machine.message].filter(Boolean).join(" · ")}
              </small>
            </div>
            <Badge {...stateLabel(machine)} />
          </li>
        ))}
      </ul>
    </Card>
  );
}

function stateLabel({ state, late, message }: MachineProgress): Label {
  if (state === "Done") return { label: state, tone: "ok" };
  if (state === "Failed") return { label: state, tone: "error" };
  if (state === "Downloading" || state === "Restarting") return { label: state, tone: "warning" };
  if (message) return { label: "Skipped", tone: "neutral" };
  if (late) return { label: "Offline", tone: "warning" };
  return { label: state === "Idle" ? "Waiting" : state, tone: "neutral" };
}
