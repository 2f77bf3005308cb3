import { useCan } from "../api/access";
import { NEEDS } from "../api/reports";
import { NodesCard } from "../cluster/NodesCard";
import { ServersCard } from "../cluster/ServersCard";
import { ClusterFindings } from "../doctor/Findings";
import { EventList } from "../resources/EventList";
import { useFlag, useNamespace } from "../state/router";
import { Checkbox } from "../ui/controls";
import { Card, Page } from "../ui/layout";
import { UsageCharts } from "./UsageCharts";

const RECENT_EVENTS = 10;

export function OverviewPage() {
  const namespace = useNamespace();
  const [onlyWarnings, setOnlyWarnings] = useFlag("warnings");
  const servers = useCan(NEEDS.status);
  const nodes = useCan(NEEDS.nodes);
  const usage = useCan(NEEDS.nodeProxy) && nodes;
  const events = useCan({ verb: "list", resource: "events", namespace });
  return (
    <Page title="Overview" subtitle={namespace && `Problems and events in ${namespace}`}>
      <ClusterFindings namespace={namespace} />
      <div class="columns">
        {servers && <ServersCard />}
        {nodes && <NodesCard />}
      </div>
      {usage && <UsageCharts />}
      {events && (
        <Card
          title="Recent events"
          aside={<Checkbox label="Only warnings" value={onlyWarnings} onChange={setOnlyWarnings} />}
        >
          <EventList
            query={{ namespace, fieldSelector: onlyWarnings ? "type=Warning" : undefined }}
            limit={RECENT_EVENTS}
          />
        </Card>
      )}
    </Page>
  );
}
