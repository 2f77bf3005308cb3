// Dialogs that take work off a node.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { openActivity } from "../activity/Activity";
import { changeActivity, type Command, dryRun, type EvictionOptions } from "../activity/api";
import { Output } from "../activity/Output";
import { objectPath } from "../api/discovery";
import { useObjects, useTable } from "../api/live";
import type { KubeObject } from "../model/objects";
import { fieldEquals } from "../model/selectors";
import { useAsync } from "../state/async";
import { Select } from "../ui/controls";
import { Loaded, Notice } from "../ui/states";
import { Confirm } from "./Confirm";
import { patch } from "./patch";

const VOLUME_NODE_LABEL = "minik8s.io/node";
const SAFE_EVICTION: EvictionOptions = { force: false, disableEviction: false };
/** With the flags, because the commands' messages name them. */
const OPTION_LABELS = {
  keepVolumes: { text: "Leave all volumes, as for a reboot", flag: "--keep-volumes" },
  keepUnmovableVolumes: { text: "Leave the volumes that cannot move", flag: "--keep-unmovable-volumes" },
  deleteEmptydirData: { text: "Delete the data of emptyDir volumes", flag: "--delete-emptydir-data" },
  leaveHostpathData: { text: "Start pods elsewhere without their hostPath data", flag: "--leave-hostpath-data" },
  force: { text: "Also stop pods that may not come back", flag: "--force" },
  disableEviction: { text: "Ignore PodDisruptionBudgets", flag: "--disable-eviction" },
};

export function CordonDialog({ object }: { object: KubeObject }) {
  return (
    <Confirm verb="Cordon" object={object} run={() => patch(objectPath(object), { spec: { unschedulable: true } })}>
      <p class="muted">No new pod is scheduled on it. Its pods keep running.</p>
    </Confirm>
  );
}

export function UncordonDialog({ object }: { object: KubeObject }) {
  return (
    <Confirm verb="Uncordon" object={object} run={() => patch(objectPath(object), { spec: { unschedulable: null } })}>
      <p class="muted">Pods can be scheduled on it again.</p>
    </Confirm>
  );
}

export function DrainDialog({ object }: { object: KubeObject }) {
  const [options, setOptions] = useState({
    keepVolumes: false,
    keepUnmovableVolumes: false,
    deleteEmptydirData: false,
    leaveHostpathData: false,
    ...SAFE_EVICTION,
  });
  return (
    <ConfirmCommand verb="Drain" object={object} command={{ drain: { node: object.metadata.name, ...options } }}>
      <p class="muted">This cordons the node, moves its local volumes and evicts its pods. DaemonSets keep running.</p>
      <Options values={options} onChange={setOptions} />
    </ConfirmCommand>
  );
}

export function MoveVolumeDialog({ object }: { object: KubeObject }) {
  const { namespace, name: claim } = object.metadata;
  const { volumeName } = object.spec as { volumeName: string };
  const volumes = useObjects("persistentvolumes", { fieldSelector: fieldEquals("metadata.name", volumeName) });
  const from = volumes.data?.[0]?.metadata.labels?.[VOLUME_NODE_LABEL];
  const nodes = useTable("nodes");
  const others = (nodes.data ?? []).filter(({ metadata }) => metadata.name !== from);
  const [chosen, choose] = useState<string>();
  const to = chosen ?? (others.find(({ cells }) => cells.Status === "Ready") ?? others[0])?.metadata.name;
  const [options, setOptions] = useState(SAFE_EVICTION);
  const command = from && to ? { moveVolume: { namespace, claim, to, ...options } } : undefined;
  return (
    <ConfirmCommand verb="Move" object={object} command={command}>
      <Loaded from={nodes.data ? volumes : { error: nodes.error }}>
        {() => {
          if (!from) return <Notice tone="neutral">Only local volumes can be moved, and this is not one.</Notice>;
          if (!to) return <Notice tone="neutral">The cluster has no other node.</Notice>;
          return (
            <>
              <p class="muted">
                The data is copied from node {from} while the pods run. They stop for the last changes, and start on the
                new node. Their other local volumes move too.
              </p>
              <label class="labelled">
                To node
                <Select
                  label="To node"
                  options={others.map(({ metadata }) => metadata.name)}
                  value={to}
                  onChange={choose}
                />
              </label>
              <Options values={options} onChange={setOptions} />
            </>
          );
        }}
      </Loaded>
    </ConfirmCommand>
  );
}

interface CommandProps {
  verb: string;
  object: KubeObject;
  command?: Command;
  children: ComponentChildren;
}

/** Shows a dry run, and offers the command only if that passes. */
function ConfirmCommand({ verb, object, command, children }: CommandProps) {
  const plan = useAsync(command && JSON.stringify(command), (signal) => dryRun(command, signal));
  const start = plan.data && !plan.data.error ? () => changeActivity("POST", "operations", command) : undefined;
  return (
    <Confirm verb={verb} object={object} wide danger run={start} onDone={openActivity}>
      {children}
      {command && <Loaded from={plan}>{(output) => <Output {...output} />}</Loaded>}
    </Confirm>
  );
}

function Options<K extends keyof typeof OPTION_LABELS>(props: {
  values: Record<K, boolean>;
  onChange: (values: Record<NoInfer<K>, boolean>) => void;
}) {
  const { values, onChange } = props;
  return (
    <div>
      {(Object.keys(values) as K[]).map((key) => (
        <label key={key} class="checkbox">
          <input
            type="checkbox"
            checked={values[key]}
            onChange={(event) => onChange({ ...values, [key]: event.currentTarget.checked })}
          />
          <span>
            {OPTION_LABELS[key].text} <code class="muted">{OPTION_LABELS[key].flag}</code>
          </span>
        </label>
      ))}
    </div>
  );
}
