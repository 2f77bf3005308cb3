import { type Query, useObjects } from "../api/live";
import { asCore, isOwnedBy, isWorkload, type KubeObject } from "../model/objects";
import { fieldEquals, formatSelector } from "../model/selectors";

const JOB_LABEL = "batch.kubernetes.io/job-name";

/** Selects the pods of a workload, a Service or a node, or the pod itself. Undefined for objects that have no pods. */
export function usePodQuery(object: KubeObject): Query | undefined {
  const { namespace, name } = object.metadata;
  const isCronJob = isWorkload(object) && object.kind === "CronJob";
  const { data: jobs = [] } = useObjects(isCronJob ? "jobs.batch" : undefined, { namespace });

  if (asCore(object, "Pod")) return { namespace, fieldSelector: fieldEquals("metadata.name", name) };
  if (asCore(object, "Node")) return { fieldSelector: fieldEquals("spec.nodeName", name) };
  if (isCronJob) {
    const names = jobs.filter((job) => isOwnedBy(job, object)).map(({ metadata }) => metadata.name);
    return { namespace, labelSelector: names.length ? `${JOB_LABEL} in (${names.join(",")})` : `${JOB_LABEL}=` };
  }
  const selector = isWorkload(object)
    ? object.spec.selector
    : { matchLabels: asCore(object, "Service")?.spec.selector };
  const labelSelector = formatSelector(selector ?? {});
  return labelSelector ? { namespace, labelSelector } : undefined;
}
