import { structuredPatch } from "diff";
import { useMemo } from "preact/hooks";
import { type KubeObject, qualifiedName } from "../model/objects";
import { hideSecret } from "../model/secrets";
import { Card } from "../ui/layout";
import { Empty, Notice } from "../ui/states";
import { toYaml } from "./manifest";
import type { Change } from "./save";

const CONTEXT_LINES = 6;

export function Diff({ changes, revealed = false }: { changes: Change[]; revealed?: boolean }) {
  return (
    <div class="diff stack" role="region" aria-label="Changes" tabIndex={0}>
      {changes.map((change, index) => (
        <ObjectDiff key={index} {...change} revealed={revealed} />
      ))}
    </div>
  );
}

function ObjectDiff({ before, after, warnings, revealed }: Change & { revealed: boolean }) {
  const { hunks } = useMemo(() => {
    const print = (object?: KubeObject) => (object ? toYaml(revealed ? object : hideSecret(object, before)) : "");
    return structuredPatch("", "", print(before), print(after), "", "", { context: CONTEXT_LINES });
  }, [before, after, revealed]);
  return (
    <Card title={`${after.kind} ${qualifiedName(after.metadata)}`}>
      {warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {warning}
        </Notice>
      ))}
      {hunks.length === 0 && <Empty title="No changes">The server would store the same object.</Empty>}
      {hunks.map(({ newStart, lines }) => (
        <pre key={newStart}>
          <span class="hunk">Line {newStart}</span>
          {lines.map((line, index) => {
            const Tag = line.startsWith("+") ? "ins" : line.startsWith("-") ? "del" : "span";
            return <Tag key={index}>{line}</Tag>;
          })}
        </pre>
      ))}
    </Card>
  );
}
