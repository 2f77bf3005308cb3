import assert from "node:assert/strict";
import { test } from "node:test";
import { earlierRevisions } from "../../src/actions/revisions";
import { groupApplications, type Inventory } from "../../src/applications/group";
import { levelSizes, levelsOf } from "../../src/applications/levels";
import { gatewayRoutes, ingressRoutes } from "../../src/applications/routes";
import { isWorkload } from "../../src/model/objects";
import type { Row } from "../../src/model/table";

function object(kind: string, name: string, owner?: [kind: string, name: string]) {
  const ownerReferences = owner && [
    { apiVersion: "apps/v1", kind: owner[0], name: owner[1], uid: owner[1], controller: true },
  ];
  const labels = { app: name.replace(/-.*/, ""), "pod-template-hash": "abc" };
  return {
    apiVersion: "v1",
    kind,
    metadata: { namespace: "shop", name, uid: name, ownerReferences, labels },
    spec: {},
  };
}

function pod(name: string, owner?: [string, string], Status = "Running"): Row {
  return { metadata: object("Pod", name, owner).metadata, cells: { Status }, text: "", receivedAt: 0 };
}

const backend = { service: { name: "web" } };
const routes = ingressRoutes({
  ...object("Ingress", "front"),
  spec: {
    defaultBackend: backend,
    tls: [{ hosts: ["*.example"] }],
    rules: [{ host: "a.example", http: { paths: [{ path: "/x", backend }] } }],
  },
  status: { loadBalancer: { ingress: [{ ip: "fd00::1" }] } },
});

const inventory: Inventory = {
  workloads: [
    object("Deployment", "web"),
    object("CronJob", "report"),
    object("Job", "report-1", ["CronJob", "report"]),
    { ...object("StatefulSet", "db"), spec: { volumeClaimTemplates: [{ metadata: { name: "data" } }] } },
  ],
  pods: [
    ...[1, 2, 3, 4, 5].map((n) => pod(`web-${n}`, ["ReplicaSet", "web-abc"], n === 5 ? "Error" : "Running")),
    pod("report-1-x", ["Job", "report-1"]),
    pod("cache-1", ["Redis", "cache"]),
    pod("solo", undefined, "Error"),
  ],
  services: ["web", "typo"].map((app) => ({ ...object("Service", app), spec: { selector: { app } } })),
  claims: ["data-db-0", "data-db-other-0"].map((name) => object("PersistentVolumeClaim", name)),
  routes,
};

test("objects are grouped by their top controller, with errors first and long lists cut short", () => {
  const trees = groupApplications(inventory).map((application) =>
    levelsOf(application)
      .map((nodes) => nodes.map(({ ref, more }) => more ?? ref.name).join())
      .join(">"),
  );
  assert.deepEqual(trees, [
    ">>solo>",
    ">>cache>cache-1",
    ">>db>data-db-0",
    ">>report>report-1-x",
    ">typo>>",
    "front,front>web>web>web-5,web-1,web-2,2",
  ]);
});

test("pods that outlive their Deployment stay together, under a root that is no workload", () => {
  const web = groupApplications({ ...inventory, workloads: [] }).find(({ key }) => key === "shop/web Deployment");
  assert.equal(web?.pods.length, 5);
  assert.equal(isWorkload(web.root), false);
});

test("the selector of an ExternalName Service is ignored", () => {
  const services = inventory.services.map((it) => ({ ...it, spec: { ...it.spec, type: "ExternalName" } }));
  assert.deepEqual(groupApplications({ ...inventory, services }), groupApplications({ ...inventory, services: [] }));
});

test("the sizes for the virtual list match the tree", () => {
  for (const application of groupApplications(inventory)) {
    assert.deepEqual(
      levelSizes(application),
      levelsOf(application).map(({ length }) => length),
    );
  }
});

test("an Ingress's URLs follow its TLS hosts and its address", () => {
  assert.deepEqual(
    routes.map(({ url }) => url),
    ["https://a.example/x", "http://[fd00::1]"],
  );
});

test("an HTTPRoute's URL follows its Gateway's listener", () => {
  const gateway = {
    ...object("Gateway", "edge"),
    spec: { listeners: [{ name: "tls", protocol: "HTTPS", port: 8443 }] },
  };
  const spec = {
    hostnames: ["a.example"],
    parentRefs: [{ name: "edge" }],
    rules: [{ backendRefs: [{ name: "web" }] }],
  };
  const [route] = gatewayRoutes({ ...object("HTTPRoute", "front"), spec }, [gateway]);
  assert.deepEqual([route?.url, route?.service], ["https://a.example:8443", "shop/web"]);
});

test("a rollback offers the workload's own earlier revisions, without patch directives", () => {
  const data = { spec: { template: { $patch: "replace", spec: { containers: [] } } } };
  const history = ["db", "db", "other", "db"].map((owner, revision) => ({
    ...object("ControllerRevision", "r", ["StatefulSet", owner]),
    spec: undefined,
    revision,
    data,
  }));
  const revisions = earlierRevisions(object("StatefulSet", "db"), history);
  assert.deepEqual(
    revisions.map(({ number }) => number),
    [1, 0],
  );
  assert.doesNotMatch(JSON.stringify(revisions), /\$patch/);
});
