import { SearchX } from "lucide-preact";
import { discover, resources } from "../api/discovery";
import { DetailPage } from "../detail/DetailPage";
import { useAsync } from "../state/async";
import { route, useNamespace } from "../state/router";
import { useStore } from "../state/store";
import { Page } from "../ui/layout";
import { Empty, Loaded } from "../ui/states";
import { CreateButton } from "./CreateButton";
import { KindsPage } from "./KindsPage";
import { ResourceList } from "./ResourceList";

/** Serves `#/resources[/RESOURCE[[/NAMESPACE]/NAME]]`. */
export function ResourcesPage() {
  const [, id = "", ...rest] = useStore(route).path;
  const namespace = useNamespace();
  const resource = useStore(resources).get(id);
  const rediscovery = useAsync(id && !resource ? id : undefined, discover);
  const name = rest.at(-1);

  if (!id) return <KindsPage />;
  if (!resource) {
    return (
      <Page title={id}>
        <Loaded from={rediscovery}>
          {() => (
            <Empty title="Unknown kind" icon={SearchX}>
              The cluster does not serve this resource.
            </Empty>
          )}
        </Loaded>
      </Page>
    );
  }
  if (name) return <DetailPage resource={resource} namespace={rest.at(-2)} name={name} />;
  const scope = resource.namespaced ? namespace || "all namespaces" : "cluster-wide";
  return (
    <Page title={resource.title} subtitle={`${resource.apiVersion} · ${scope}`} actions={<CreateButton id={id} />} fill>
      <ResourceList id={id} query={{ namespace }} />
    </Page>
  );
}
