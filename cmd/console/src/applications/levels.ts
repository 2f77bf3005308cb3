// Arranges an application in four levels: routes, Services, the workload, and its pods and claims.
import { count } from "../model/format";
import { replicaCounts, rowHealth, statusTone, type Tone } from "../model/health";
import { asCore, type ObjectRef, qualifiedName, refKey, refOf, type Service } from "../model/objects";
import type { Application } from "./group";
import { serviceUrl } from "./routes";

/** With more pods or claims, the last node links to a list of them. */
const MAX_LEAVES = 4;

export interface TreeNode {
  id: string;
  ref: ObjectRef;
  detail: string;
  tone?: Tone;
  /** IDs of nodes on the next level. */
  children?: string[];
  /** Set if the node stands for this many objects of its kind. */
  more?: number;
}

export function levelsOf(application: Application): TreeNode[][] {
  const { root, key, routes, services, health } = application;
  const leaves = [...podNodes(application), ...claimNodes(application)];
  const rootNode = {
    id: key,
    ref: refOf(root),
    detail: rootDetail(application),
    tone: health.tone,
    children: leaves.map(({ id }) => id),
  };
  const routeNodes = new Map<string, TreeNode>();
  for (const { ref, url, service } of routes) {
    const id = `${refKey(ref)} ${url ?? ""}`;
    routeNodes.set(id, {
      id,
      ref,
      detail: url ?? ref.kind,
      children: [...(routeNodes.get(id)?.children ?? []), service],
    });
  }
  return [
    [...routeNodes.values()],
    services.map((service) => ({
      id: qualifiedName(service.metadata),
      ref: refOf(service),
      detail: serviceDetail(service),
      children: [key],
    })),
    asCore(root, "Service") ? [] : [rootNode],
    leaves,
  ];
}

/** The lengths of `levelsOf`, which a virtual list needs for every application, at a fraction of the cost. */
export function levelSizes({ root, routes, services, pods, claims }: Application): number[] {
  return [
    routes.length && new Set(routes.map(({ ref, url }) => refKey(ref) + (url ?? ""))).size,
    services.length,
    asCore(root, "Service") ? 0 : 1,
    asCore(root, "Pod") ? 0 : Math.min(pods.length, MAX_LEAVES) + Math.min(claims.length, MAX_LEAVES),
  ];
}

function podNodes({ root, pods }: Application): TreeNode[] {
  return leafNodes(asCore(root, "Pod") ? [] : pods, (pod) => {
    const { label, tone } = rowHealth(pod);
    const restarts = parseInt(pod.cells.Restarts ?? "");
    return {
      ref: refOf({ apiVersion: "v1", kind: "Pod", metadata: pod.metadata }),
      tone,
      detail: restarts ? `${label} · ${count(restarts, "restart")}` : label,
    };
  });
}

function claimNodes({ claims }: Application): TreeNode[] {
  return leafNodes(claims, (claim) => {
    const { phase = "Pending", capacity } = claim.status ?? {};
    return {
      ref: refOf(claim),
      tone: statusTone(phase),
      detail: ["Claim", phase, capacity?.storage].filter(Boolean).join(" · "),
    };
  });
}

function leafNodes<T>(items: T[], describe: (item: T) => Omit<TreeNode, "id">): TreeNode[] {
  return items
    .slice(0, MAX_LEAVES)
    .map(describe)
    .map((node, index) => {
      const id = refKey(node.ref);
      if (index < MAX_LEAVES - 1 || items.length === MAX_LEAVES) return { id, ...node };
      return { id, ref: node.ref, detail: `${items.length.toLocaleString("en")} in total`, more: items.length - index };
    });
}

function rootDetail({ root, workload, health }: Application): string {
  if (workload?.apiVersion !== "apps/v1") return `${root.kind} · ${workload?.spec.schedule ?? health.label}`;
  const { ready, desired } = replicaCounts(workload);
  return `${root.kind} · ${ready}/${desired} ready`;
}

function serviceDetail(service: Service): string {
  const ports = service.spec.ports?.map(({ port, nodePort }) => (nodePort ? `${port}:${nodePort}` : port)).join(", ");
  return serviceUrl(service) ?? [service.spec.type, ports].filter(Boolean).join(" · ");
}
