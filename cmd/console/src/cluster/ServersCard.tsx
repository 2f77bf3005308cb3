import { Crown, Server } from "lucide-preact";
import { useReport } from "../api/reports";
import { capitalize, formatBytes } from "../model/format";
import { Card } from "../ui/layout";
import { Loaded, Notice } from "../ui/states";
import { Badge } from "../ui/values";

export function ServersCard() {
  const status = useReport("status");
  return (
    <Card
      title="Servers"
      aside={
        status.data && (
          <small>
            Store: {formatBytes(status.data.bytes)} of {formatBytes(status.data.quotaBytes)}
          </small>
        )
      }
    >
      <Loaded from={status}>
        {({ members, leader, warnings }) => (
          <>
            {warnings.map((warning) => (
              <Notice key={warning} tone="warning">
                {capitalize(warning)}
              </Notice>
            ))}
            <ul class="items">
              {members.map(({ id, name, url, voter, reachable, responding }) => (
                <li key={id} class="row">
                  <span class="tile accent">{id === leader ? <Crown /> : <Server />}</span>
                  <div class="grow">
                    <p>
                      <strong>{name ?? id}</strong>
                    </p>
                    <small>{url}</small>
                  </div>
                  {(reachable ?? responding) === false && <Badge tone="error" label="Unreachable" />}
                  {id === leader ? (
                    <Badge tone="ok" label="Leader" />
                  ) : (
                    <Badge label={voter ? "Follower" : "Learner"} />
                  )}
                </li>
              ))}
            </ul>
          </>
        )}
      </Loaded>
    </Card>
  );
}
