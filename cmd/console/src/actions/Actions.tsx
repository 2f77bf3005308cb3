import { type LucideIcon, RotateCw, Scaling, Trash2, Undo2 } from "lucide-preact";
import type { FunctionComponent } from "preact";
import { onObject, type Permission, useAllowed } from "../api/access";
import { resourceFor } from "../api/discovery";
import { isWorkload, type KubeObject } from "../model/objects";
import { openDialog } from "../ui/Dialog";
import { DeleteDialog, RestartDialog, RollBackDialog, ScaleDialog } from "./dialogs";
import { historyResource } from "./revisions";

interface Action {
  label: string;
  Icon: LucideIcon;
  Dialog: FunctionComponent<{ object: KubeObject }>;
  appliesTo: (object: KubeObject) => boolean | undefined;
  needs: (object: KubeObject) => Permission[];
}

const ACTIONS: Action[] = [
  {
    label: "Scale",
    Icon: Scaling,
    Dialog: ScaleDialog,
    appliesTo: (object) => resourceFor(object)?.subresources.includes("scale"),
    needs: (object) => [onObject("patch", object, "scale")],
  },
  {
    label: "Restart",
    Icon: RotateCw,
    Dialog: RestartDialog,
    appliesTo: canRollOut,
    needs: (object) => [onObject("patch", object)],
  },
  {
    label: "Roll back",
    Icon: Undo2,
    Dialog: RollBackDialog,
    appliesTo: canRollOut,
    needs: (object) => [
      onObject("patch", object),
      { verb: "list", group: "apps", resource: historyResource(object), namespace: object.metadata.namespace },
    ],
  },
  {
    label: "Delete",
    Icon: Trash2,
    Dialog: DeleteDialog,
    appliesTo: (object) => resourceFor(object)?.verbs.includes("delete"),
    needs: (object) => [onObject("delete", object)],
  },
];

export function Actions({ object }: { object: KubeObject }) {
  const allowed = useAllowed(
    ACTIONS.filter(({ appliesTo }) => appliesTo(object)),
    ({ needs }) => needs(object),
  );
  return (
    <div class="actions" aria-busy={!allowed}>
      {allowed?.map(({ label, Icon, Dialog }) => (
        <button
          key={label}
          class="button"
          aria-label={label}
          title={label}
          onClick={() => openDialog(<Dialog object={object} />)}
        >
          <Icon />
          <span>{label}</span>
        </button>
      ))}
    </div>
  );
}

function canRollOut(object: KubeObject): boolean {
  return isWorkload(object) && ["Deployment", "StatefulSet", "DaemonSet"].includes(object.kind) && !object.spec.paused;
}
