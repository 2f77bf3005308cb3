import { useState } from "preact/hooks";
import { discover, resourceFor } from "../api/discovery";
import { count } from "../model/format";
import { type KubeObject, refOf } from "../model/objects";
import { useTask } from "../state/async";
import { href, navigate, useNamespace } from "../state/router";
import { Page } from "../ui/layout";
import { ErrorNotice, Notice } from "../ui/states";
import { toast } from "../ui/Toast";
import { objectHref } from "../ui/values";
import { CodeEditor } from "./CodeEditor";
import { Diff } from "./Diff";
import { useDraft } from "./drafts";
import { parseManifests } from "./manifest";
import { equal } from "./merge";
import { type Change, create } from "./save";

const EXAMPLE = `apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  selector:
    matchLabels: { app: web }
  template:
    metadata:
      labels: { app: web }
    spec:
      containers:
        - name: web
          image: nginx
`;

interface Plan {
  text: string;
  namespace: string;
  objects: KubeObject[];
  changes: Change[];
}

export function CreatePage() {
  const namespace = useNamespace() || "default";
  const [draft, setDraft] = useDraft("create");
  const [lastPlan, setPlan] = useState<Plan>();
  // If one of several objects fails, the next attempt skips those that were created.
  const [created, setCreated] = useState<KubeObject[]>([]);
  const task = useTask();
  const text = draft?.text ?? "";
  const plan = lastPlan?.text === text && lastPlan.namespace === namespace ? lastPlan : undefined;
  const isPending = (object: KubeObject) => !created.some((other) => equal(other, object));

  const review = () =>
    task.run(async () => {
      await discover();
      const objects = parseManifests(text)
        .map((object) => inNamespace(object, namespace))
        .filter(isPending);
      setPlan({
        text,
        namespace,
        objects,
        changes: await Promise.all(objects.map((object) => preview(object, objects))),
      });
    });
  const apply = ({ objects }: Plan) =>
    task.run(async () => {
      let link: string | undefined;
      for (const object of objects.filter(isPending)) {
        link = objectHref(refOf((await create(object, { dryRun: false })).after));
        setCreated((others) => [...others, object]);
      }
      setDraft();
      toast(`Created ${count(objects.length, "object")}`);
      navigate(link ?? href(["applications"]));
    });

  return (
    <Page title="Create from YAML" subtitle={`Objects without a namespace go into ${namespace}`} fill>
      <div class="toolbar">
        <p class="muted hint">
          {plan ? "Result of a dry run." : "The server checks the objects before it creates them."}
        </p>
        {!text && (
          <button class="button" onClick={() => setDraft({ text: EXAMPLE })}>
            Insert an example
          </button>
        )}
        {plan && (
          <button class="button" disabled={task.busy} onClick={() => setPlan(undefined)}>
            Back to editor
          </button>
        )}
        <button
          class="button primary"
          disabled={!text}
          aria-disabled={task.busy}
          onClick={plan ? () => apply(plan) : review}
        >
          {plan ? "Create" : "Review changes"}
        </button>
      </div>
      <ErrorNotice error={task.error} />
      {created.length > 0 && (
        <Notice tone="neutral">
          Created so far: {created.map(({ kind, metadata }) => `${kind} ${metadata.name}`).join(", ")}
        </Notice>
      )}
      {plan && <Diff changes={plan.changes} />}
      <CodeEditor
        text={text}
        hidden={Boolean(plan)}
        onChange={(text) => setDraft(text ? { text } : undefined)}
        onSubmit={review}
      />
    </Page>
  );
}

function inNamespace(object: KubeObject, namespace: string): KubeObject {
  if (!resourceFor(object)?.namespaced || object.metadata.namespace) return object;
  return { ...object, metadata: { ...object.metadata, namespace } };
}

async function preview(object: KubeObject, all: KubeObject[]): Promise<Change> {
  if (all.some(({ kind, metadata }) => kind === "Namespace" && metadata.name === object.metadata.namespace)) {
    return { after: object, warnings: ["Not checked by the server, because its namespace does not exist yet."] };
  }
  return create(object, { dryRun: true });
}
