// Groups objects into applications: a workload with its pods and claims, and the Services and routes in front of it.
import { compare } from "../model/format";
import { type Health, rowHealth, TONE_ORDER, workloadHealth } from "../model/health";
import {
  type Claim,
  type KubeObject,
  type Metadata,
  qualifiedName,
  refKey,
  refOf,
  type Service,
  templateOf,
  type Workload,
} from "../model/objects";
import { formatLabels, selects } from "../model/selectors";
import type { Row } from "../model/table";
import type { Route } from "./routes";

export interface Inventory {
  workloads: Workload[];
  pods: Row[];
  services: Service[];
  routes: Route[];
  claims: Claim[];
}

export interface Application {
  key: string;
  /** A workload, another controller of pods, a pod without a controller, or a Service that selects nothing. */
  root: KubeObject;
  workload?: Workload;
  health: Health;
  /** Problems first. */
  pods: Row[];
  services: Service[];
  routes: Route[];
  claims: Claim[];
  /** What filters search besides the pods, in lower case. */
  text: string;
}

type Group = Pick<Application, "root" | "workload" | "pods">;

/** Returns the applications, those with errors first. */
export function groupApplications(inventory: Inventory): Application[] {
  const selecting = inventory.services.filter(
    ({ spec }) => spec.type !== "ExternalName" && formatLabels(spec.selector).length > 0,
  );
  const servicesIn = groupBy(selecting, ({ metadata }) => metadata.namespace);
  const claimsIn = groupBy(inventory.claims, ({ metadata }) => metadata.namespace);
  const routesTo = groupBy(inventory.routes, ({ service }) => service);

  const complete = (group: Group, services: Service[]): Application => {
    const { root, workload, pods } = group;
    const key = refKey(refOf(root));
    const health = workload ? workloadHealth(workload) : pods[0] ? rowHealth(pods[0]) : NO_PODS;
    const routes = services.flatMap(({ metadata }) => routesTo.get(qualifiedName(metadata)) ?? []);
    const claims = workload
      ? (claimsIn.get(root.metadata.namespace) ?? []).filter((claim) => mounts(workload, claim))
      : [];
    const names = [...services, ...claims].map(({ metadata }) => metadata.name);
    const text = [key, health.label, ...names, ...routes.map(({ url }) => url)].join(" ").toLowerCase();
    return { ...group, key, health, services, routes, claims, text };
  };

  const applications = groupPods(inventory).map((group) => {
    const labelSets = distinctLabels(group);
    const candidates = servicesIn.get(group.root.metadata.namespace) ?? [];
    return complete(
      group,
      candidates.filter(({ spec }) => labelSets.some((labels) => selects(spec.selector, labels))),
    );
  });
  const used = new Set(applications.flatMap(({ services }) => services));
  for (const service of selecting) {
    if (!used.has(service)) applications.push(complete({ root: service, pods: [] }, [service]));
  }
  const rank = ({ health }: Application) => Number(health.tone !== "error");
  return applications.sort((a, b) => rank(a) - rank(b) || compare(a.key, b.key));
}

const NO_PODS: Health = { tone: "warning", label: "Selects no pods" };

function groupPods({ workloads, pods }: Inventory): Group[] {
  const keyOf = (object: KubeObject) => refKey(refOf(object));
  const groups = new Map<string, Group>(
    workloads.map((workload) => [keyOf(workload), { root: workload, workload, pods: [] }]),
  );
  for (const workload of workloads) {
    const owner = controllerOf(workload.metadata);
    const cronJob = owner?.kind === "CronJob" && groups.get(keyOf(owner));
    if (cronJob) groups.set(keyOf(workload), cronJob);
  }
  const byHealth = [...groupBy(pods, (pod) => TONE_ORDER[rowHealth(pod).tone])].sort(([a], [b]) => a - b);
  for (const pod of byHealth.flatMap(([, pods]) => pods)) {
    const root = controllerOf(pod.metadata) ?? { apiVersion: "v1", kind: "Pod", metadata: pod.metadata };
    const group = groups.get(keyOf(root));
    if (group) group.pods.push(pod);
    else if (!pod.metadata.deletionTimestamp || root.kind === "Pod") groups.set(keyOf(root), { root, pods: [pod] });
  }
  return [...new Set(groups.values())];
}

function controllerOf({ ownerReferences, namespace, labels }: Metadata): KubeObject | undefined {
  const owner = ownerReferences?.find(({ controller }) => controller);
  // A node owns the mirror pods of its static pods, but is no application.
  if (!owner || owner.kind === "Node") return undefined;
  const { apiVersion, kind, name, uid } = owner;
  // A Deployment names its ReplicaSets after itself and the template's hash, so they need not be listed.
  const suffix = `-${labels?.["pod-template-hash"] ?? ""}`;
  if (kind === "ReplicaSet" && name.endsWith(suffix)) {
    return { apiVersion, kind: "Deployment", metadata: { namespace, name: name.slice(0, -suffix.length) } };
  }
  return { apiVersion, kind, metadata: { namespace, name, uid } };
}

/** Pods of StatefulSets and operators have labels of their own, such as a role. Elsewhere one pod stands for all. */
function distinctLabels({ workload, pods }: Group) {
  const sample = !workload || workload.kind === "StatefulSet" ? pods : pods.slice(0, 1);
  return [workload && templateOf(workload)?.metadata?.labels, ...sample.map(({ metadata }) => metadata.labels)];
}

function mounts(workload: Workload, { metadata: { name } }: Claim): boolean {
  const volumes = templateOf(workload)?.spec.volumes ?? [];
  const templates = workload.spec.volumeClaimTemplates ?? [];
  return (
    volumes.some(({ persistentVolumeClaim }) => persistentVolumeClaim?.claimName === name) ||
    templates.some(({ metadata }) => name.replace(/\d+$/, "") === `${metadata.name}-${workload.metadata.name}-`)
  );
}

function groupBy<T, K>(items: T[], keyOf: (item: T) => K): Map<K, T[]> {
  const groups = new Map<K, T[]>();
  for (const item of items) {
    const key = keyOf(item);
    const group = groups.get(key);
    if (group) group.push(item);
    else groups.set(key, [item]);
  }
  return groups;
}
