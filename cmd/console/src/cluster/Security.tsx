import { useReport } from "../api/reports";
import { capitalize } from "../model/format";
import { useParam } from "../state/router";
import { Card } from "../ui/layout";
import { Empty, Loaded } from "../ui/states";
import { Badge } from "../ui/values";

const RESULTS = [
  { result: "FAIL", label: "Failed", tone: "error" },
  { result: "WARN", label: "To review", tone: "warning" },
  { result: "PASS", label: "Passed", tone: "ok" },
  { result: "N/A", label: "Not applicable", tone: "neutral" },
] as const;

export function Security() {
  const report = useReport("check");
  const [selected, select] = useParam("result");
  const groups = RESULTS.map((group) => ({
    ...group,
    checks: report.data?.checks.filter(({ result }) => result === group.result) ?? [],
  }));
  const shown = groups
    .filter(({ result }) => !selected || result === selected)
    .flatMap(({ checks, label, tone }) => checks.map((check) => ({ ...check, label, tone })));
  return (
    <Loaded from={report}>
      {({ benchmark }) => (
        <>
          <div class="stats">
            {groups.map(({ result, label, tone, checks }) => (
              <button
                key={result}
                class="card"
                aria-pressed={result === selected}
                onClick={() => select(result === selected ? "" : result)}
              >
                <strong>{checks.length}</strong>
                <Badge label={label} tone={tone} />
              </button>
            ))}
          </div>
          <Card
            title={benchmark}
            aside={
              <small>
                <code>minik8s check</code> also checks a machine's files
              </small>
            }
          >
            {shown.length === 0 && <Empty title="No check has this result" />}
            <ul class="items">
              {shown.map(({ id, title, reason = "", remediation, label, tone }) => (
                <li key={id} class="event">
                  <div>
                    <Badge label={label} tone={tone} />
                  </div>
                  <div class="message">
                    <h3>{capitalize(title)}</h3>
                    <p>{capitalize(reason)}</p>
                    {remediation && tone !== "ok" && (
                      <p>
                        <strong>Fix:</strong> {remediation}
                      </p>
                    )}
                  </div>
                  <small>{id}</small>
                </li>
              ))}
            </ul>
          </Card>
        </>
      )}
    </Loaded>
  );
}
