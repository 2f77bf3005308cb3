import { Server } from "lucide-preact";
import { useCan } from "../api/access";
import { useTable } from "../api/live";
import { NEEDS, useReport } from "../api/reports";
import { type Health, rowHealth, TONE_ORDER } from "../model/health";
import { href } from "../state/router";
import { Card } from "../ui/layout";
import { Empty, Loaded } from "../ui/states";
import { Badge } from "../ui/values";

const MAX_NODES = 4;
const UNKNOWN: Health = { tone: "warning", label: "Unknown", hint: "Without a leader, no node can report its state" };

/** The first few nodes, those with problems first. */
export function NodesCard() {
  const table = useTable("nodes");
  const leader = useReport("status", useCan(NEEDS.status) ? {} : null).data?.leader;
  const isLeaderless = leader !== undefined && /^0*$/.test(leader);
  const nodes = (table.data ?? [])
    .map((row) => ({ ...row, health: isLeaderless ? UNKNOWN : rowHealth(row) }))
    .sort((a, b) => TONE_ORDER[a.health.tone] - TONE_ORDER[b.health.tone]);
  const ready = nodes.filter(({ health }) => health.label.startsWith("Ready")).length;
  return (
    <Card
      title="Nodes"
      aside={
        table.data && (
          <a href={href(["resources", "nodes"])}>
            {isLeaderless ? "?" : ready} of {nodes.length} ready
          </a>
        )
      }
    >
      <Loaded from={table}>
        {() =>
          nodes.length === 0 ? (
            <Empty title="No node has joined yet" icon={Server} />
          ) : (
            <ul class="items">
              {nodes.slice(0, MAX_NODES).map(({ metadata: { name }, cells, health }) => (
                <li key={name} class="row">
                  <span class="tile accent">
                    <Server />
                  </span>
                  <div class="grow">
                    <p>
                      <a href={href(["resources", "nodes", name])}>
                        <strong>{name}</strong>
                      </a>
                    </p>
                    <small>
                      {[cells["Internal-IP"], cells.Version].filter((cell) => cell !== "<none>").join(" · ")}
                    </small>
                  </div>
                  <Badge {...health} />
                </li>
              ))}
            </ul>
          )
        }
      </Loaded>
    </Card>
  );
}
