import { Plus } from "lucide-preact";
import { onResource, useAllowed } from "../api/access";
import { resources } from "../api/discovery";
import { href, useNamespace } from "../state/router";

/** Shown if the user may create objects of the resource with this ID. */
export function CreateButton({ id }: { id: string }) {
  const namespace = useNamespace() || "default";
  const resource = resources.value.get(id);
  const allowed = useAllowed(resource?.verbs.includes("create") ? [resource] : [], (resource) => [
    onResource("create", resource, namespace),
  ]);
  return (
    <div aria-busy={!allowed}>
      {allowed?.[0] && (
        <a class="button primary" href={href(["create"])}>
          <Plus />
          Create
        </a>
      )}
    </div>
  );
}
