import { capitalize } from "../model/format";
import { groupOf, type KubeObject } from "../model/objects";
import { Store } from "../state/store";
import { kube } from "./http";

export interface Resource {
  /** As kubectl names it: `pods`, `deployments.apps`. */
  id: string;
  group: string;
  apiVersion: string;
  plural: string;
  kind: string;
  title: string;
  namespaced: boolean;
  verbs: string[];
  shortNames: string[];
  subresources: string[];
}

interface DiscoveredResource {
  resource: string;
  responseKind?: { kind: string };
  scope: string;
  verbs?: string[];
  shortNames?: string[];
  subresources?: { subresource: string }[];
}

interface DiscoveredGroup {
  metadata?: { name?: string };
  versions: { version: string; resources?: DiscoveredResource[] }[];
}

const AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/** The preferred version of every resource, by ID. */
export const resources = new Store(new Map<string, Resource>());

export async function discover(): Promise<Resource[]> {
  const lists = await Promise.all(
    ["/api", "/apis"].map((path) => kube<{ items: DiscoveredGroup[] }>(path, { accept: AGGREGATED })),
  );
  const found = new Map<string, Resource>();
  for (const { metadata, versions } of lists.flatMap(({ items }) => items)) {
    for (const { version, resources } of versions) {
      for (const entry of resources ?? []) {
        const resource = toResource(metadata?.name ?? "", version, entry);
        if (!found.has(resource.id)) found.set(resource.id, resource);
      }
    }
  }
  resources.set(found);
  return [...found.values()];
}

export function resourceFor({ apiVersion = "v1", kind }: { apiVersion?: string; kind?: string }): Resource | undefined {
  return [...resources.value.values()].find(
    (resource) => resource.kind === kind && resource.group === groupOf(apiVersion),
  );
}

export function collectionPath({ group, apiVersion, namespaced, plural }: Resource, namespace?: string): string {
  const scope = namespaced && namespace ? `/namespaces/${encodeURIComponent(namespace)}` : "";
  return `/${group ? "apis" : "api"}/${apiVersion}${scope}/${plural}`;
}

/** The path to which the object is posted, in the object's own version. */
export function parentPath({ apiVersion, kind, metadata }: KubeObject): string {
  const resource = resourceFor({ apiVersion, kind });
  if (!resource)
    throw new Error(`The cluster has no kind ${kind} in ${apiVersion}. Check the spelling, or create its CRD first.`);
  return collectionPath({ ...resource, apiVersion }, metadata.namespace);
}

export function objectPath(object: KubeObject): string {
  return `${parentPath(object)}/${encodeURIComponent(object.metadata.name)}`;
}

function toResource(group: string, version: string, entry: DiscoveredResource): Resource {
  const plural = entry.resource;
  const kind = entry.responseKind?.kind ?? "";
  const stem = kind.slice(0, -1);
  return {
    id: group ? `${plural}.${group}` : plural,
    group,
    apiVersion: group ? `${group}/${version}` : version,
    plural,
    kind,
    title: capitalize(plural.startsWith(stem.toLowerCase()) ? stem + plural.slice(stem.length) : kind),
    namespaced: entry.scope === "Namespaced",
    verbs: entry.verbs ?? [],
    shortNames: entry.shortNames ?? [],
    subresources: entry.subresources?.map(({ subresource }) => subresource) ?? [],
  };
}
