import { onObject, useCan } from "../api/access";
import { objectPath } from "../api/discovery";
import { kube } from "../api/http";
import { formatBytes, formatCpu, parseQuantity } from "../model/format";
import { asCore, type KubeObject, type Labels } from "../model/objects";
import { useAsync } from "../state/async";
import { Card, Facts } from "../ui/layout";

const REFRESH_MS = 15_000;

/** NodeMetrics or PodMetrics. */
interface Metrics {
  usage?: Labels;
  containers?: { usage: Labels }[];
}

/** The current usage of a node or a running pod. Shows nothing while there are no metrics. */
export function Usage({ object }: { object: KubeObject }) {
  const metrics = { apiVersion: "metrics.k8s.io/v1beta1", kind: `${object.kind}Metrics`, metadata: object.metadata };
  const allowed = useCan(onObject("get", metrics));
  const { data, error } = useAsync(
    allowed ? object.metadata.uid : undefined,
    async (signal) => kube<Metrics>(objectPath(metrics), { signal }),
    { everyMs: REFRESH_MS },
  );
  if (!data || error) return null;
  const describe = (resource: string, format: (value: number) => string) => {
    const used = (data.containers ?? [data]).reduce((sum, { usage }) => sum + parseQuantity(usage?.[resource]), 0);
    const capacity = parseQuantity(asCore(object, "Node")?.status?.capacity?.[resource]);
    if (!capacity) return format(used);
    return (
      <span class="row wrap">
        <meter aria-label={resource} max={capacity} value={used} />
        {format(used)} of {format(capacity)}
      </span>
    );
  };
  return (
    <Card title="Usage">
      <Facts
        facts={[
          ["CPU", describe("cpu", (cores) => formatCpu(1000 * cores))],
          ["Memory", describe("memory", formatBytes)],
        ]}
      />
    </Card>
  );
}
