import { onResource, useAllowed } from "../api/access";
import { discover, type Resource, resources } from "../api/discovery";
import { textFilter } from "../model/selectors";
import { useAsync } from "../state/async";
import { href, useNamespace, useParam } from "../state/router";
import { useStore } from "../state/store";
import { FilterField } from "../ui/controls";
import { Card, Page } from "../ui/layout";
import { Empty, Loading } from "../ui/states";

/** The resources that the user may list in the selected namespace, including CRDs that were just created. */
export function useListableResources(): Resource[] | undefined {
  useAsync("discovery", discover);
  const namespace = useNamespace();
  const listable = [...useStore(resources).values()].filter(({ verbs }) => verbs.includes("list"));
  return useAllowed(listable, (resource) => [onResource("list", resource, namespace)]);
}

export function KindsPage() {
  const matches = textFilter(useParam("q")[0]);
  const shown = useListableResources()?.filter(({ id, kind, shortNames }) =>
    matches([id, kind, ...shortNames].join(" ").toLowerCase()),
  );
  const groups = [...new Set(shown?.map(({ group }) => group))].sort();
  return (
    <Page title="All kinds" subtitle="Built-in and custom resources, by API group">
      <div class="toolbar">
        <FilterField label="Filter kinds" />
      </div>
      {!shown && <Loading />}
      {shown?.length === 0 && <Empty title="No matches">No kind that you may list matches the filter.</Empty>}
      <div class="kinds">
        {groups.map((name) => (
          <Card key={name} title={name || "core"}>
            <ul>
              {shown
                ?.filter(({ group }) => group === name)
                .map(({ id, title, shortNames }) => (
                  <li key={id}>
                    <a class="row" href={href(["resources", id])} data-item>
                      <span class="grow">{title}</span>
                      <code class="muted">{shortNames[0]}</code>
                    </a>
                  </li>
                ))}
            </ul>
          </Card>
        ))}
      </div>
    </Page>
  );
}
