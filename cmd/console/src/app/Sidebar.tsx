import { type LucideIcon, User } from "lucide-preact";
import { onResource, useAllowed } from "../api/access";
import { resources } from "../api/discovery";
import { href, route, useNamespace } from "../state/router";
import { useStore } from "../state/store";
import { closeDialog } from "../ui/Dialog";
import { kindIcon } from "../ui/icons";
import { Brand } from "./Brand";
import type { Context } from "./context";
import { useScreens } from "./screens";

export const SECTIONS = {
  Workloads: ["pods", "deployments.apps", "statefulsets.apps", "daemonsets.apps", "jobs.batch", "cronjobs.batch"],
  Traffic: ["services", "ingresses.networking.k8s.io"],
  "Config and storage": ["configmaps", "secrets", "persistentvolumeclaims"],
  System: ["nodes", "namespaces", "events"],
};

export function Sidebar({ context: { user, server } }: { context: Context }) {
  const [screen = "overview", id = ""] = useStore(route).path;
  const inSection = Object.values(SECTIONS).flat().includes(id);
  return (
    <nav class="sidebar" aria-label="Main">
      <Brand />
      <div class="links">
        {useScreens().map(({ path, title, icon }) => (
          <Link key={path} path={[path]} title={title} icon={icon} current={path === screen && !inSection} />
        ))}
        {Object.entries(SECTIONS).map(([title, ids]) => (
          <Section key={title} title={title} ids={ids} current={id} />
        ))}
      </div>
      <div class="row user" title={`${user} at ${server}`}>
        <span class="tile neutral">
          <User />
        </span>
        <div class="grow">
          <p class="truncate">{user.replace("system:serviceaccount:", "")}</p>
          <p class="truncate">
            <small>{server.replace("https://", "")}</small>
          </p>
        </div>
      </div>
    </nav>
  );
}

function Section({ title, ids, current }: { title: string; ids: string[]; current: string }) {
  const namespace = useNamespace();
  const allowed = useAllowed(
    ids.flatMap((id) => resources.value.get(id) ?? []),
    (resource) => [onResource("list", resource, namespace)],
  );
  if (!allowed?.length) return <div hidden aria-busy={!allowed} />;
  return (
    <div role="group" aria-label={title}>
      <p class="caption">{title}</p>
      {allowed.map(({ id, title, kind }) => (
        <Link key={id} path={["resources", id]} title={title} icon={kindIcon(kind)} current={id === current} />
      ))}
    </div>
  );
}

function Link({
  path,
  title,
  icon: Icon,
  current,
}: {
  path: string[];
  title: string;
  icon: LucideIcon;
  current: boolean;
}) {
  return (
    <a href={href(path)} aria-current={current && "page"} onClick={closeDialog}>
      <Icon />
      {title}
    </a>
  );
}
