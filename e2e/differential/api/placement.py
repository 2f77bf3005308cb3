#!/usr/bin/env python3
"""Where pods go: gives two clusters the same nodes and pods, and compares what their schedulers decide.

Each round makes a few nodes, and then one pod after the other, with whatever a pod can ask of its place. Ours has to
find no place where the original finds none, for the same reasons, and else one that the original rates best. Where both
are right and differ, ours is put where the original's is, so that the next pod meets the same state in both.

The original's kube-scheduler has to run with -v=10, as its log then says how it rates each node. The sockets are those
of `kubectl proxy --unix-socket`. Other nodes and pods may be there, if they are the same in both clusters.

usage: placement.py SEED OUR-SOCKET THEIR-SOCKET THEIR-LOG [ROUNDS]
"""

import json
import random
import re
import sys
import time

import proxied

HOST, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
MARK = "placement"
SPACES = {"pl-blue": {"team": "blue"}, "pl-red": {"team": "red"}}
NODES = 12
PODS = 60
# Nodes without an agent are taken to be lost after 40 s.
ROUND = 30
PATIENCE = 20
APPS, VERSIONS, IMAGES = ("web", "db", "cache"), ("1", "2"), [f"registry.example/image-{at}" for at in range(6)]
TAINTS = [("dedicated", "db"), ("busy", "web"), ("slow", ""), ("old", "yes")]
GPU = "example.com/gpu"
WAIT = "pl-wait"


class Cluster(proxied.Cluster):
    def decision(self, url):
        """The node that a pod got, or why it got none."""
        def made():
            pod = self.get(url)
            if node := pod["spec"].get("nodeName"):
                return node, None
            conditions = pod["status"].get("conditions", [])
            return next(((None, it.get("message", "")) for it in conditions if it["type"] == "PodScheduled"), None)
        return until(made, url)


def until(made, what):
    end = time.monotonic() + PATIENCE
    while not (done := made()):
        if time.monotonic() > end:
            sys.exit(f"{what}: nothing after {PATIENCE} s")
        time.sleep(0.003)
    return done


class Log:
    """What the original writes of its decisions."""

    def __init__(self, path):
        self.file = open(path, errors="replace")
        self.file.seek(0, 2)

    def scores(self, pod):
        """What each node that will do is worth, all in all and to each plugin. Empty if there was no choice."""
        nodes = {}
        for line in self.file:
            if f'pod="{pod}"' not in line:
                continue
            if '"Attempting to schedule pod"' in line:
                nodes = {}
            elif found := re.search(r'(?:plugin="(\w+)" )?node="([^"]+)" score=(-?\d+)', line):
                plugin, node, score = found.groups()
                nodes.setdefault(node, {})[plugin or "all"] = int(score)
        return nodes


class Maker:
    """Nodes, volumes and pods of one round."""

    def __init__(self, seed, name):
        self.random = random.Random(f"{seed} {name}")
        self.name = name
        self.any = self.random.choice
        self.nodes = [self.node(f"pl-{name}-{at}") for at in range(NODES)]
        self.volumes, self.claims, self.bound, self.open = [], [], [], []
        for at in range(12):
            self.claim(f"pl-{name}-{at}", at % 3 == 0)

    def maybe(self, chance):
        return self.random.random() < chance

    def some(self, of, most):
        return self.random.sample(of, self.random.randint(1, most))

    def node(self, name):
        labels = {MARK: "", HOST: name, ZONE: self.any("abc"), "disk": self.any(["ssd", "hdd"]),
                  "size": str(self.random.randint(1, 9))}
        for label in (ZONE, "disk", "size"):
            if self.maybe(0.1):
                del labels[label]
        taints = [{"key": key, "value": value, "effect": self.any(["NoSchedule", "NoExecute", "PreferNoSchedule"])}
                  for key, value in (self.some(TAINTS, 2) if self.maybe(0.4) else [])]
        has = {"cpu": self.any(["2", "3500m", "4", "8"]), "memory": self.any(["4Gi", "8000M", "16Gi"]),
               "ephemeral-storage": self.any(["10Gi", "50G"]), "pods": str(self.any([4, 8, 110]))}
        if self.maybe(0.4):
            has[GPU] = str(self.random.randint(1, 4))
        images = [{"names": [f"{image}:{self.any(['latest', '2'])}"], "sizeBytes": (at + 1) * 170_000_000}
                  for at, image in enumerate(IMAGES) if self.maybe(0.3)]
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": "True", "reason": "Here", "message": "", "lastHeartbeatTime": now,
                 "lastTransitionTime": now}
        return {"metadata": {"name": name, "labels": labels},
                "spec": {"taints": taints, "unschedulable": self.maybe(0.08)},
                "status": {"capacity": has, "allocatable": has, "images": images, "conditions": [ready]}}

    def claim(self, name, is_bound):
        """A claim with the volumes that are for it alone: one where it is bound, else some to choose from."""
        space = self.any(list(SPACES))
        size, modes = self.random.randint(1, 5), [self.any(["ReadWriteOnce", "ReadWriteOncePod"])]
        claim = {"metadata": {"name": name, "namespace": space},
                 "spec": {"accessModes": modes, "storageClassName": WAIT, "selector": {"matchLabels": {"for": name}},
                          "resources": {"requests": {"storage": f"{size}Gi"}}}}
        for at in range(1 if is_bound else self.random.randint(1, 4)):
            volume = {"metadata": {"name": f"{name}-{at}", "labels": {"for": name}},
                      "spec": {"capacity": {"storage": "500Mi" if at == 3 else f"{size + at}Gi"}, "accessModes": modes,
                               "storageClassName": WAIT, "persistentVolumeReclaimPolicy": "Retain"}}
            if is_bound and self.maybe(0.5):
                volume["metadata"]["labels"][ZONE] = self.any(["a", "b", "a__c"])
                volume["spec"]["hostPath"] = {"path": "/data"}
            else:
                key = self.any([HOST, ZONE])
                values = self.some([node["metadata"]["name"] for node in self.nodes] if key == HOST else "abc", 2)
                terms = [{"matchExpressions": [{"key": key, "operator": "In", "values": values}]}]
                volume["spec"].update(local={"path": "/data"}, nodeAffinity={"required": {"nodeSelectorTerms": terms}})
            if is_bound:
                del claim["spec"]["selector"]
                claim["spec"]["volumeName"] = volume["metadata"]["name"]
                volume["spec"]["claimRef"] = {"namespace": space, "name": name}
            self.volumes.append(volume)
        self.claims.append(claim)
        (self.bound if is_bound else self.open).append((space, name))

    def pod(self, name):
        space = self.any(list(SPACES))
        pod = {"metadata": {"name": name, "namespace": space,
                            "labels": {"app": self.any(APPS), "version": self.any(VERSIONS)}},
               "spec": {"nodeSelector": {MARK: ""}, "automountServiceAccountToken": False,
                        "terminationGracePeriodSeconds": 0, "tolerations": self.tolerations(),
                        "containers": [self.container(f"c{at}") for at in range(self.random.randint(1, 2))]}}
        spec = pod["spec"]
        if self.maybe(0.2):
            spec["initContainers"] = [self.container("i")]
            if self.maybe(0.5):
                spec["initContainers"][0]["restartPolicy"] = "Always"
        if self.maybe(0.15):
            spec["resources"] = {"requests": {"cpu": "3", "memory": "3Gi"}}
        if self.maybe(0.1):
            spec["runtimeClassName"] = "pl-heavy"
        elif self.maybe(0.1):
            spec["nodeSelector"]["disk"] = self.any(["ssd", "hdd"])
        affinity = {"nodeAffinity": self.node_affinity(), "podAffinity": self.pod_affinity(0.12),
                    "podAntiAffinity": self.pod_affinity(0.15)}
        spec["affinity"] = {kind: terms for kind, terms in affinity.items() if terms}
        if self.maybe(0.3):
            rules = [self.spread() for _ in range(self.random.randint(1, 2))]
            # One of each kind is allowed.
            rules = {(rule["topologyKey"], rule["whenUnsatisfiable"]): rule for rule in rules}
            spec["topologySpreadConstraints"] = list(rules.values())
        if self.maybe(0.2):
            own = [claim for claim in self.bound + self.open if claim[0] == space]
            if own:
                claim = self.any(own)
                # Where both find a place for it, its volume need not be the same.
                self.open = [it for it in self.open if it != claim]
                spec["volumes"] = [{"name": "v", "persistentVolumeClaim": {"claimName": claim[1]}}]
        return pod

    def container(self, name):
        requests = {"cpu": self.any(["100m", "250m", "500m", "1"]), "memory": self.any(["64Mi", "500M", "1Gi"]),
                    "ephemeral-storage": "1Gi", GPU: "1"}
        requests = {what: much for what, much in requests.items() if self.maybe(0.05 if what == GPU else 0.6)}
        image = self.any(IMAGES) + self.any(["", ":2"])
        container = {"name": name, "image": image, "resources": {"requests": requests}}
        if GPU in requests:
            container["resources"]["limits"] = {GPU: "1"}
        if name == "c0" and self.maybe(0.15):
            port = {"containerPort": 80, "hostPort": self.any([80, 81]), "protocol": self.any(["TCP", "UDP"])}
            container["ports"] = [port | ({"hostIP": "10.0.0.1"} if self.maybe(0.3) else {})]
        return container

    def tolerations(self):
        if self.maybe(0.1):
            return [{"operator": "Exists"}]
        chosen = self.some(TAINTS, 3) if self.maybe(0.5) else []
        effects = [{}, {"effect": "NoSchedule"}, {"effect": "PreferNoSchedule"}]
        return [{"key": key, **self.any([{"operator": "Exists"}, {"value": value}]), **self.any(effects)}
                for key, value in chosen]

    def selection(self):
        """What one term asks of a node."""
        if self.maybe(0.15):
            names = [node["metadata"]["name"] for node in self.nodes]
            field = {"key": "metadata.name", "operator": self.any(["In", "NotIn"]), "values": [self.any(names)]}
            return {"matchFields": [field]}
        asked = [{"key": "disk", "operator": self.any(["In", "NotIn"]), "values": ["ssd"]},
                 {"key": "size", "operator": self.any(["Gt", "Lt"]), "values": [str(self.random.randint(2, 8))]},
                 {"key": self.any([ZONE, "disk"]), "operator": self.any(["Exists", "DoesNotExist"])},
                 {"key": ZONE, "operator": "In", "values": self.some("abc", 2)}]
        return {"matchExpressions": self.some(asked, 2)}

    def node_affinity(self):
        affinity = {}
        if self.maybe(0.25):
            terms = [self.selection() for _ in range(self.random.randint(1, 2))]
            affinity["requiredDuringSchedulingIgnoredDuringExecution"] = {"nodeSelectorTerms": terms}
        if self.maybe(0.25):
            affinity["preferredDuringSchedulingIgnoredDuringExecution"] = [
                {"weight": self.random.randint(1, 100), "preference": self.selection()} for _ in range(2)]
        return affinity

    def pods(self):
        """Which pods a rule is about."""
        by_app = {"matchLabels": {"app": self.any(APPS)}}
        but_one = {"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["web"]}]}
        return self.any([by_app, by_app, but_one])

    def term(self):
        term = {"labelSelector": self.pods(), "topologyKey": self.any([HOST, ZONE, "disk"])}
        term |= self.any([{}, {}, {"namespaces": ["pl-red"]}, {"namespaceSelector": {}},
                          {"namespaceSelector": {"matchLabels": {"team": "blue"}}}])
        return term | self.any([{}, {}, {"matchLabelKeys": ["version"]}, {"mismatchLabelKeys": ["version"]}])

    def pod_affinity(self, chance):
        affinity = {}
        if self.maybe(chance):
            affinity["requiredDuringSchedulingIgnoredDuringExecution"] = [self.term()]
        if self.maybe(chance):
            affinity["preferredDuringSchedulingIgnoredDuringExecution"] = [
                {"weight": self.random.randint(1, 100), "podAffinityTerm": self.term()} for _ in range(2)]
        return affinity

    def spread(self):
        is_hard = self.maybe(0.5)
        rule = {"maxSkew": self.random.randint(1, 3), "topologyKey": self.any([HOST, ZONE, "disk"]),
                "whenUnsatisfiable": "DoNotSchedule" if is_hard else "ScheduleAnyway", "labelSelector": self.pods()}
        if is_hard and self.maybe(0.3):
            rule["minDomains"] = self.random.randint(1, 5)
        for policy in ("nodeAffinityPolicy", "nodeTaintsPolicy"):
            if self.maybe(0.4):
                rule[policy] = self.any(["Honor", "Ignore"])
        return rule | ({"matchLabelKeys": ["version"]} if self.maybe(0.3) else {})


def all_of(item, kind="pods"):
    """The list of which an object is one."""
    return f"/api/v1/namespaces/{item['metadata']['namespace']}/{kind}"


def judged(pod, ours, theirs, scores):
    """What is wrong with our decision."""
    (node, why), (best, why_not) = ours, theirs
    if best and node:
        if node != best and node not in scores:
            return f"{node} will not do"
        if "resources" in pod["spec"]:
            # The original overlooks them when it asks how much would stay free.
            return None
        most = max((score["all"] for score in scores.values()), default=0)
        return f"{node} is worse than {best}" if scores and scores[node]["all"] < most else None
    if best or node:
        return f"no place, but there is {best}: {why}" if best else f"{node} will not do: {why_not}"
    why_not = why_not.split(" preemption: ")[0]
    return None if why == why_not else f"other reasons:\n  ours   {why}\n  theirs {why_not}"


def tell(wrong, pod, scores, maker, running, chosen):
    print(f"\n{wrong}\n  pod {json.dumps(pod)}")
    for node in maker.nodes:
        name = node["metadata"]["name"]
        if name in scores or name in chosen:
            mark = "*" if name in chosen else " "
            print(f"{mark} {name} {json.dumps(scores.get(name))}")
        if name in chosen:
            state = {"labels": node["metadata"]["labels"], **node["spec"], **node["status"]["allocatable"]}
            print(f"    {json.dumps(state)}")
            for other in running.get(name, []):
                print(f"    runs {json.dumps(other)}")


def compare(maker, clusters, log, counts):
    """One round: its nodes and volumes have to be there."""
    running, end = {}, time.monotonic() + ROUND
    for at in range(PODS):
        if time.monotonic() > end:
            break
        pod = maker.pod(f"pl-{maker.name}-{at}")
        url = f"{all_of(pod)}/{pod['metadata']['name']}"
        for cluster in clusters:
            cluster.create(all_of(pod), pod)
        ours, theirs = (cluster.decision(url) for cluster in clusters)
        scores = log.scores(f"{pod['metadata']['namespace']}/{pod['metadata']['name']}")
        if wrong := judged(pod, ours, theirs, scores):
            counts["wrong"] += 1
            tell(wrong, pod, scores, maker, running, {ours[0], theirs[0]})
        counts["pods"] += 1
        counts["without a place"] += theirs[0] is None
        if theirs[0]:
            running.setdefault(theirs[0], []).append(pod)
        if ours[0] != theirs[0]:
            clusters[0].delete(url)
            if theirs[0]:
                clusters[0].create(all_of(pod), pod | {"spec": pod["spec"] | {"nodeName": theirs[0]}})
        elif not theirs[0]:
            clusters[0].delete(url)
        if not theirs[0]:
            clusters[1].delete(url)


def prepare(cluster, maker):
    for node in maker.nodes:
        cluster.create("/api/v1/nodes", node)
    for volume in maker.volumes:
        cluster.create("/api/v1/persistentvolumes", volume)
    for claim in maker.claims:
        cluster.create(all_of(claim, "persistentvolumeclaims"), claim)

    def is_ready():
        """Controllers bind claims, and see to taints of new nodes."""
        for node in maker.nodes:
            spec = cluster.get(f"/api/v1/nodes/{node['metadata']['name']}")["spec"]
            keys = {taint["key"] for taint in spec.get("taints", [])}
            if "node.kubernetes.io/not-ready" in keys:
                return False
            if node["spec"]["unschedulable"] and "node.kubernetes.io/unschedulable" not in keys:
                return False
        url = "/api/v1/namespaces/{}/persistentvolumeclaims/{}"
        claims = (cluster.get(url.format(*claim)) for claim in maker.bound)
        return all(claim["status"].get("phase") == "Bound" for claim in claims)
    until(is_ready, "nodes and claims")


def clean(cluster, maker):
    for space in SPACES:
        for kind in ("pods", "persistentvolumeclaims"):
            cluster.delete(f"/api/v1/namespaces/{space}/{kind}")
    for volume in maker.volumes:
        cluster.delete(f"/api/v1/persistentvolumes/{volume['metadata']['name']}")
    for node in maker.nodes:
        cluster.delete(f"/api/v1/nodes/{node['metadata']['name']}")


FIXED = [
    ("/apis/storage.k8s.io/v1/storageclasses",
     {"metadata": {"name": WAIT}, "provisioner": "kubernetes.io/no-provisioner",
      "volumeBindingMode": "WaitForFirstConsumer"}),
    ("/apis/node.k8s.io/v1/runtimeclasses",
     {"metadata": {"name": "pl-heavy"}, "handler": "heavy", "overhead": {"podFixed": {"cpu": "250m", "memory": "1Gi"}},
      "scheduling": {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"key": "slow", "operator": "Exists"}]}}),
    *(("/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}}) for name, labels in SPACES.items()),
]


def main(seed, ours, theirs, log, rounds="10"):
    clusters, log = [Cluster(ours), Cluster(theirs)], Log(log)
    counts = {"pods": 0, "without a place": 0, "wrong": 0}
    started = time.monotonic()
    try:
        for cluster in clusters:
            for url, body in FIXED:
                cluster.create(url, body)
            for space in SPACES:
                account = f"/api/v1/namespaces/{space}/serviceaccounts/default"
                until(lambda: cluster.ask("GET", account)[0] == 200, account)
        for at in range(int(rounds)):
            maker = Maker(seed, at)
            try:
                for cluster in clusters:
                    prepare(cluster, maker)
                compare(maker, clusters, log, counts)
            finally:
                for cluster in clusters:
                    clean(cluster, maker)
    finally:
        for cluster in clusters:
            for url, body in reversed(FIXED):
                url = f"{url}/{body['metadata']['name']}"
                cluster.delete(url)
                until(lambda: cluster.ask("GET", url)[0] == 404, f"the end of {url}")
    took = time.monotonic() - started
    print(f"\n{', '.join(f'{count} {what}' for what, count in counts.items())}, in {took:.0f} s")
    return counts["wrong"] > 0


if len(sys.argv) not in (5, 6):
    sys.exit(__doc__)
sys.exit(main(*sys.argv[1:]))
