import { isOwnedBy, type KubeObject, type PodTemplate } from "../model/objects";

/** A ReplicaSet or a ControllerRevision. */
export interface RevisionObject extends KubeObject {
  spec?: { template: PodTemplate };
  revision?: number;
  data?: { spec?: { template?: PodTemplate } };
}

interface Revision {
  number: number;
  created?: string;
  template: PodTemplate;
}

export function historyResource({ kind }: KubeObject): string {
  return kind === "Deployment" ? "replicasets" : "controllerrevisions";
}

/** The revisions before the current one, newest first. */
export function earlierRevisions(workload: KubeObject, history: RevisionObject[]): Revision[] {
  return history
    .filter((object) => isOwnedBy(object, workload))
    .flatMap(toRevision)
    .sort((a, b) => b.number - a.number)
    .slice(1);
}

function toRevision({ metadata, spec, revision, data }: RevisionObject): Revision[] {
  const stored = structuredClone(spec?.template ?? data?.spec?.template);
  if (!stored) return [];
  delete stored.metadata?.labels?.["pod-template-hash"];
  const number = revision ?? Number(metadata.annotations?.["deployment.kubernetes.io/revision"] ?? 0);
  // A ControllerRevision's template also has a `$patch` directive, which must not be copied.
  return [{ number, created: metadata.creationTimestamp, template: { metadata: stored.metadata, spec: stored.spec } }];
}
