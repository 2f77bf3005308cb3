import { Lock } from "lucide-preact";
import { useAllowed } from "../api/access";
import { NEEDS } from "../api/reports";
import { useParam } from "../state/router";
import { Page, Tabs } from "../ui/layout";
import { Empty, Loading } from "../ui/states";
import { General } from "./General";
import { Images } from "./Images";
import { Security } from "./Security";
import { Snapshots } from "./Snapshots";

const TABS = [
  { title: "General", View: General, needs: [] },
  { title: "Images", View: Images, needs: [NEEDS.nodes] },
  { title: "Snapshots", View: Snapshots, needs: [NEEDS.snapshots] },
  { title: "Security", View: Security, needs: [NEEDS.check] },
];

export function ClusterPage() {
  const tabs = useAllowed(TABS, ({ needs }) => needs);
  const selected = useParam("tab")[0] || "general";
  const tab = tabs?.find(({ title }) => title.toLowerCase() === selected);
  return (
    <Page title="Cluster">
      {tabs ? (
        <Tabs path={["cluster"]} titles={tabs.map(({ title }) => title)} current={tab?.title ?? ""} />
      ) : (
        <Loading />
      )}
      {tabs && (tab ? <tab.View /> : <Empty title="This tab is not available to you" icon={Lock} />)}
    </Page>
  );
}
