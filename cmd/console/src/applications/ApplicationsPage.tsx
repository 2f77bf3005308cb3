import { ScrollText } from "lucide-preact";
import { useCallback, useMemo } from "preact/hooks";
import { Actions } from "../actions/Actions";
import { useCan } from "../api/access";
import { count } from "../model/format";
import { asCore, qualifiedName, refOf } from "../model/objects";
import { textFilter } from "../model/selectors";
import { CreateButton } from "../resources/CreateButton";
import { narrowScreen } from "../state/display";
import { useFlag, useNamespace, useParam } from "../state/router";
import { useStore } from "../state/store";
import { Checkbox, FilterField } from "../ui/controls";
import { Page } from "../ui/layout";
import { Empty, Loaded, Notice } from "../ui/states";
import { Badge, objectHref } from "../ui/values";
import { useVirtual } from "../ui/virtual";
import type { Application } from "./group";
import { useApplications } from "./inventory";
import { Tree, treeHeight } from "./Tree";

/** A card's header, padding and bottom margin, as in applications.css. */
const FRAME_HEIGHT = { wide: 84, narrow: 116 };

export function ApplicationsPage() {
  const applications = useApplications(useNamespace());
  const { data, unreadable } = applications;
  const [query] = useParam("q");
  const [onlyProblems, setOnlyProblems] = useFlag("problems");
  const shown = useMemo(() => filter(data ?? [], query, onlyProblems), [data, query, onlyProblems]);
  const pods = shown.reduce((sum, { pods }) => sum + pods.length, 0);
  return (
    <Page
      title="Applications"
      subtitle="From routes and Services to workloads, pods and claims"
      actions={<CreateButton id="deployments.apps" />}
      fill
    >
      <div class="toolbar">
        <FilterField label="Filter applications" />
        <Checkbox label="Only problems" value={onlyProblems} onChange={setOnlyProblems} />
        <span class="total" role="status">
          {data && `${count(shown.length, "application")}, ${count(pods, "pod")}`}
        </span>
      </div>
      {unreadable && <Notice tone="neutral">Left out, because they cannot be listed: {unreadable}.</Notice>}
      <Loaded from={applications}>
        {(all) => {
          if (shown.length > 0) return <Cards key={query} applications={shown} />;
          if (all.length > 0) return <Empty title="No matches">No application matches the filters.</Empty>;
          return (
            <Empty title="No applications yet">Deployments and other workloads appear here as they are created.</Empty>
          );
        }}
      </Loaded>
    </Page>
  );
}

/** An application that matches only through some of its pods is shown with those pods. */
function filter(applications: Application[], query: string, onlyProblems: boolean): Application[] {
  const matches = textFilter(query);
  return applications.flatMap((application) => {
    if (onlyProblems && !["error", "warning"].includes(application.health.tone)) return [];
    if (matches(application.text)) return application;
    const pods = application.pods.filter(({ text }) => matches(`${application.text} ${text}`));
    return pods.length > 0 ? { ...application, pods } : [];
  });
}

function Cards({ applications }: { applications: Application[] }) {
  const narrow = useStore(narrowScreen);
  const heightOf = useCallback(
    (application: Application) => treeHeight(application, narrow) + FRAME_HEIGHT[narrow ? "narrow" : "wide"],
    [narrow],
  );
  const { ref, visible, style } = useVirtual(applications, heightOf);
  return (
    <div class="virtual applications" ref={ref}>
      <div style={style}>
        {visible.map((application) => (
          <ApplicationCard key={application.key} application={application} narrow={narrow} />
        ))}
      </div>
    </div>
  );
}

function ApplicationCard({ application, narrow }: { application: Application; narrow: boolean }) {
  const { root, workload, health } = application;
  const { name, namespace } = root.metadata;
  const hasLogs =
    useCan({ verb: "get", resource: "pods", subresource: "log", namespace }) && (workload ?? asCore(root, "Pod"));
  return (
    <article class="card application" aria-label={qualifiedName(root.metadata)}>
      <header>
        <div class="row grow">
          <h2 class="truncate">
            <a href={objectHref(refOf(root))} data-item>
              {name}
            </a>
          </h2>
          <span class="muted truncate">{namespace}</span>
          <Badge {...health} />
        </div>
        <div class="actions">
          {hasLogs && (
            <a class="button" aria-label="Logs" href={objectHref(refOf(root), { tab: "logs" })}>
              <ScrollText />
              <span>Logs</span>
            </a>
          )}
          <Actions object={root} />
        </div>
      </header>
      <Tree application={application} narrow={narrow} />
    </article>
  );
}
