import {
  asCore,
  type Container,
  type ContainerStatus,
  containerStatuses,
  isWorkload,
  type KubeObject,
  templateOf,
} from "../model/objects";
import { formatLabels } from "../model/selectors";
import { Card, Facts } from "../ui/layout";
import { Badge } from "../ui/values";

export function Containers({ object }: { object: KubeObject }) {
  const pod = asCore(object, "Pod");
  const spec = isWorkload(object) ? templateOf(object)?.spec : pod?.spec;
  if (!spec) return null;
  const statuses = pod ? containerStatuses(pod) : [];
  const card = (role: string) => (container: Container) => (
    <ContainerCard
      key={container.name}
      title={`${role} ${container.name}`}
      container={container}
      status={statuses.find(({ name }) => name === container.name)}
    />
  );
  return (
    <div class="columns">
      {spec.initContainers?.map(card("Init container"))}
      {spec.containers.map(card("Container"))}
    </div>
  );
}

function ContainerCard({
  title,
  container,
  status,
}: {
  title: string;
  container: Container;
  status?: ContainerStatus;
}) {
  const { image, command = [], args = [], env, volumeMounts, ports, resources } = container;
  const commandLine = [...command, ...args].join(" ");
  const exit = status?.lastState?.terminated;
  return (
    <Card title={title} aside={status && <Badge label={stateLabel(status)} />}>
      <Facts
        facts={[
          ["Image", <code>{image}</code>],
          ["Command", commandLine && <pre>{commandLine}</pre>],
          ["Ports", ports?.map(({ containerPort, protocol }) => `${containerPort}/${protocol}`).join(", ")],
          ["Environment", env && <code>{env.map(({ name }) => name).join(", ")}</code>],
          [
            "Mounts",
            volumeMounts?.map(({ name, mountPath }) => (
              <p key={mountPath}>
                <code>{mountPath}</code> <small>from {name}</small>
              </p>
            )),
          ],
          ["Requests", formatLabels(resources?.requests).join(", ")],
          ["Limits", formatLabels(resources?.limits).join(", ")],
          ["Restarts", status?.restartCount],
          ["Last exit", exit && `${exit.reason ?? "Terminated"}, exit code ${exit.exitCode}`],
        ]}
      />
    </Card>
  );
}

function stateLabel({ state, ready }: ContainerStatus): string {
  if (state?.running) return ready ? "Running" : "Not ready";
  return state?.waiting?.reason ?? state?.terminated?.reason ?? "Unknown";
}
