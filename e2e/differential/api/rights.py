#!/usr/bin/env python3
"""Who may do what: asks two clusters the same SubjectAccessReviews, and prints where they disagree.

Asked about are a holder of each role that the original begins with, and the groups and users that its bindings name; for each
of them every verb of every resource that the original serves, the verbs that only authorizers know, and some paths.

usage: DIFFERENTIAL=e2e/differential/api/rights.py e2e/differential/api/run.sh MINIK8S ORACLE
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor

from proxied import Cluster

RBAC = "/apis/rbac.authorization.k8s.io/v1"
NAMESPACE = "kube-system"
UNSERVED = [
    ("", "users", ["impersonate"]),
    ("", "serviceaccounts", ["impersonate"]),
    ("", "nodes/metrics", ["get"]),
    ("", "nodes/log", ["get"]),
    ("certificates.k8s.io", "signers", ["approve", "sign", "attest"]),
    ("rbac.authorization.k8s.io", "clusterroles", ["bind", "escalate"]),
]
PATHS = ["/api", "/apis/apps", "/healthz", "/livez", "/metrics", "/openapi/v3", "/openid/v1/jwks", "/readyz", "/version"]


def questions(cluster):
    versions = ["/apis/" + group["preferredVersion"]["groupVersion"] for group in cluster.get("/apis")["groups"]]
    resources = list(UNSERVED)
    for version in ["/api/v1", *versions]:
        group = version.split("/")[2] if version.startswith("/apis") else ""
        resources += [(group, it["name"], it["verbs"]) for it in cluster.get(version)["resources"]]
    for group, name, verbs in resources:
        resource, _, subresource = name.partition("/")
        about = {"group": group, "resource": resource, "subresource": subresource, "namespace": NAMESPACE}
        yield from ({"resourceAttributes": {**about, "verb": verb}} for verb in verbs)
    yield from ({"nonResourceAttributes": {"path": path, "verb": "get"}} for path in PATHS)


def subjects(ours, theirs):
    """Binds each role to a user of its own, in both."""
    named = [it for binding in theirs.get(f"{RBAC}/clusterrolebindings")["items"] for it in binding.get("subjects", [])]
    found = [{"user": name} for name in sorted({it["name"] for it in named if it["kind"] == "User"})]
    found += [{"user": "member", "groups": [name]} for name in sorted({it["name"] for it in named if it["kind"] == "Group"})]
    for kind, place in [("ClusterRole", f"{RBAC}/cluster"), ("Role", f"{RBAC}/namespaces/{NAMESPACE}/")]:
        for role in theirs.get(f"{place}roles")["items"]:
            name = role["metadata"]["name"]
            user = f"holder of {kind} {name}"
            binding = {"metadata": {"name": f"rights-{name}"}, "roleRef": {"kind": kind, "name": name},
                       "subjects": [{"kind": "User", "name": user}]}
            for cluster in (ours, theirs):
                cluster.create(f"{place}rolebindings", binding)
            found.append({"user": user})
    return found


def verdicts(cluster, specs):
    url = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
    return [cluster.ask("POST", url, {"spec": spec})[1]["status"]["allowed"] for spec in specs]


def main():
    flags = argparse.ArgumentParser(description=__doc__)
    for flag in ("--ours", "--theirs", "--seed"):
        flags.add_argument(flag)
    flags = flags.parse_args()
    both = Cluster(flags.ours), Cluster(flags.theirs)
    asked = list(questions(both[1]))
    who = subjects(*both)
    specs = [{**subject, **question} for subject in who for question in asked]
    with ThreadPoolExecutor() as threads:
        ours, theirs = threads.map(lambda cluster: verdicts(cluster, specs), both)
    different = [(spec, allowed) for spec, allowed, other in zip(specs, ours, theirs) if allowed != other]
    for spec, allowed in different:
        print("only ours allows" if allowed else "only the original allows", spec)
    print(f"{len(who)} subjects, {len(specs)} reviews, {sum(theirs)} allowed by the original, {len(different)} differ")
    return bool(different)


sys.exit(main())
