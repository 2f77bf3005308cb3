import { ChevronDown, CircleAlert, CircleCheck, TriangleAlert } from "lucide-preact";
import { useState } from "preact/hooks";
import { hasCode } from "../api/errors";
import { type Finding, useReport } from "../api/reports";
import { capitalize, count } from "../model/format";
import { qualifiedName, refKey } from "../model/objects";
import { Card } from "../ui/layout";
import { Loaded, Notice } from "../ui/states";
import { Badge, Command, ObjectLink } from "../ui/values";

const FIRST_FINDINGS = 5;
const MORE_FINDINGS = 50;
const MAX_AFFECTED = 6;

export function ClusterFindings({ namespace }: { namespace: string }) {
  const report = useReport("doctor", { namespace });
  return (
    <Card title="Problems" aside={<Totals findings={report.data?.findings ?? []} />}>
      <Loaded from={report}>
        {({ findings, skipped }) => (
          <>
            {findings.length > 0 ? (
              <FindingList findings={findings} />
            ) : (
              <div class="row padded">
                <span class="tile ok">
                  <CircleCheck />
                </span>
                <div>
                  <strong>No problems found</strong>
                  <p class="muted">The doctor keeps checking while this page is open.</p>
                </div>
              </div>
            )}
            {skipped.length > 0 && (
              <details class="footnote">
                <summary>{count(skipped.length, "check")} skipped</summary>
                {skipped.map(({ check, reason }) => (
                  <p key={check + reason}>
                    {check}: {reason}
                  </p>
                ))}
              </details>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}

/** Shows nothing for an object that is healthy, or that the doctor cannot examine. */
export function ObjectFindings({
  namespace,
  target,
  revision,
}: {
  namespace?: string;
  target: string;
  revision: unknown;
}) {
  const { data, error } = useReport("doctor", { namespace, target }, revision);
  if (error && !hasCode(error, 0, 400, 403, 404, 502))
    return <Notice tone="warning">Cannot check for problems: {error.message}</Notice>;
  if (!data?.findings.length) return <div hidden aria-busy={!data && !error} />;
  return (
    <Card title="Problems" aside={<Totals findings={data.findings} />}>
      <FindingList findings={data.findings} />
    </Card>
  );
}

function Totals({ findings }: { findings: Finding[] }) {
  return (
    <>
      {(["error", "warning"] as const).map((tone) => {
        const { length } = findings.filter(({ severity }) => severity === tone);
        return length > 0 && <Badge key={tone} tone={tone} label={count(length, tone)} />;
      })}
    </>
  );
}

function FindingList({ findings }: { findings: Finding[] }) {
  const [limit, setLimit] = useState(FIRST_FINDINGS);
  return (
    <ul class="items">
      {findings.slice(0, limit).map((finding, index) => (
        <FindingItem key={finding.rule + refKey(finding.object)} finding={finding} first={index === 0} />
      ))}
      {findings.length > limit && (
        <li>
          <button class="button" onClick={() => setLimit(limit + MORE_FINDINGS)}>
            Show {Math.min(findings.length - limit, MORE_FINDINGS)} more
          </button>
        </li>
      )}
    </ul>
  );
}

function FindingItem({ finding, first }: { finding: Finding; first: boolean }) {
  const { severity, object, cause, evidence, affected, nextCommand } = finding;
  const [open = first, setOpen] = useState<boolean>();
  return (
    <li class="finding">
      <span class={`tile ${severity}`} role="img" aria-label={severity}>
        {severity === "error" ? <CircleAlert /> : <TriangleAlert />}
      </span>
      <div>
        <h3>{capitalize(cause)}</h3>
        <ObjectLink to={object}>
          {object.kind} {qualifiedName(object)}
        </ObjectLink>
      </div>
      <button class="button icon" aria-label="Evidence" aria-expanded={open} data-item onClick={() => setOpen(!open)}>
        <ChevronDown />
      </button>
      {open && (
        <div class="evidence">
          {evidence.length > 0 && <pre class="block">{evidence.join("\n")}</pre>}
          {affected.length > 0 && (
            <div class="chips">
              <small>Affects</small>
              {affected.slice(0, MAX_AFFECTED).map((ref) => (
                <span key={refKey(ref)} class="chip">
                  <ObjectLink to={ref} />
                </span>
              ))}
              {affected.length > MAX_AFFECTED && <small>and {affected.length - MAX_AFFECTED} more</small>}
            </div>
          )}
          {nextCommand && <Command text={nextCommand} />}
        </div>
      )}
    </li>
  );
}
