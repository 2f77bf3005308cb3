//! Workloads on one cluster: Jobs, CronJobs, DaemonSets, StatefulSets, HPA, DRA, NetworkPolicy, Ingress and Gateway
//! API.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, cluster::condition, host::binary, objects::gateway_crds, wait::seconds};

const INDEXED_JOB: &str = "
apiVersion: batch/v1
kind: Job
metadata: {name: parts}
spec:
  completions: 3
  parallelism: 2
  completionMode: Indexed
  template:
    spec:
      restartPolicy: Never
      containers: [{name: c, image: 'busybox:latest', command: [sh, -c, 'echo part $JOB_COMPLETION_INDEX of $HOSTNAME']}]
";

const DAEMON_SET: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: watch}
spec:
  selector: {matchLabels: {app: watch}}
  template:
    metadata: {labels: {app: watch}}
    spec:
      containers: [{name: web, image: 'nginx:latest'}]
";

const STATEFUL_SET: &str = "
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: 'nginx:latest', volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

#[test]
fn all_workload_kinds_run() -> Result<()> {
    let cluster = Cluster::start("work", &["a", crate::ingress::WORKER])?;
    jobs(&cluster)?;
    restart_all_containers(&cluster)?;
    cron_jobs(&cluster)?;
    daemon_sets(&cluster)?;
    crate::static_pods::check_static_pods(&cluster)?;
    stateful_sets(&cluster)?;
    autoscaling(&cluster)?;
    dynamic_resources(&cluster)?;
    network_policies(&cluster)?;
    ingress_routing(&cluster)?;
    crate::ingress::check_annotations(&cluster)?;
    gateway_routing(&cluster)
}

fn jobs(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["create", "job", "once", "--image=busybox:latest", "--", "echo", "done"])?;
    cluster.kubectl(&["wait", "--for=condition=complete", "job/once", "--timeout=60s"])?;
    ensure!(cluster.kubectl(&["logs", "job/once"])? == "done\n");
    cluster.apply(INDEXED_JOB)?;
    cluster.kubectl(&["wait", "--for=condition=complete", "job/parts", "--timeout=60s"])?;
    let logs = cluster.kubectl(&["logs", "-l", "job-name=parts"])?;
    ensure!((0..3).all(|part| logs.contains(&format!("part {part} of parts-{part}"))), "{logs}");
    let output = cluster.kubectl(&["get", "jobs"])?;
    ensure!(output.lines().any(|line| line.starts_with("parts") && line.contains("3/3")), "{output}");
    cluster.kubectl(&["delete", "jobs", "--all", "--timeout=30s"])?;
    cluster.wait("no pods", seconds(30), || Ok(cluster.get("pods")?.is_empty().then_some(())))
}

/// The init container appends a line to `/x/i` on each run. `cause` exits with 42 after the first run, and both
/// containers succeed after the second.
const RESTART_ALL: &str = "
apiVersion: v1
kind: Pod
metadata: {name: again}
spec:
  restartPolicy: Never
  volumes: [{name: x, emptyDir: {}}]
  initContainers: [{name: i, image: 'busybox:latest', command: [sh, -c, 'echo i >>/x/i'], volumeMounts: [{name: x, mountPath: /x}]}]
  containers:
  - {name: other, image: 'busybox:latest', command: [sh, -c, 'touch /x/o; while [ $(wc -l </x/i) != 2 ]; do sleep 1; done'], volumeMounts: [{name: x, mountPath: /x}]}
  - name: cause
    image: busybox:latest
    command: [sh, -c, 'until [ -e /x/o ]; do sleep 0.1; done; [ $(wc -l </x/i) = 2 ] || exit 42']
    volumeMounts: [{name: x, mountPath: /x}]
    restartPolicy: Never
    restartPolicyRules: [{action: RestartAllContainers, exitCodes: {operator: In, values: [42]}}]
";

/// A RestartAllContainers rule restarts the whole pod and keeps its volumes.
fn restart_all_containers(cluster: &Cluster) -> Result<()> {
    cluster.apply(RESTART_ALL)?;
    cluster.kubectl(&["wait", "pod/again", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s"])?;
    let counts = "jsonpath={.status.initContainerStatuses[*].restartCount} {.status.containerStatuses[*].restartCount}";
    let counts = cluster.kubectl(&["get", "pod", "again", "-o", counts])?;
    ensure!(counts == "1 1 1", "{counts}");
    cluster.kubectl(&["delete", "pod", "again"]).map(drop)
}

fn cron_jobs(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["create", "cronjob", "tick", "--image=busybox:latest", "--schedule=@every 1s", "--", "true"])?;
    cluster.wait("a job that has succeeded", seconds(60), || {
        let tick = cluster.get("cronjobs tick")?.remove(0);
        Ok(tick["status"]["lastSuccessfulTime"].is_string().then_some(()))
    })?;
    cluster.kubectl(&["delete", "cronjob", "tick"])?;
    cluster.wait("deletion of its Jobs", seconds(30), || Ok(cluster.get("jobs")?.is_empty().then_some(())))
}

fn daemon_sets(cluster: &Cluster) -> Result<()> {
    cluster.apply(DAEMON_SET)?;
    let pods = cluster.pods_ready("app=watch", 2, seconds(60))?;
    ensure!(pods[0]["spec"]["nodeName"] != pods[1]["spec"]["nodeName"]);
    cluster.kubectl(&["set", "image", "daemonset/watch", "web=nginx:2"])?;
    cluster.kubectl(&["rollout", "status", "daemonset/watch", "--timeout=90s"])?;
    cluster.kubectl(&["rollout", "undo", "daemonset/watch"])?;
    cluster.kubectl(&["rollout", "status", "daemonset/watch", "--timeout=90s"])?;
    let pods = cluster.get("pods -l app=watch")?;
    ensure!(pods.iter().all(|pod| pod["spec"]["containers"][0]["image"] == "nginx:latest"), "{pods:?}");
    // A drain leaves DaemonSet pods running.
    cluster.kubectl(&["drain", "b", "--ignore-daemonsets", "--timeout=30s"])?;
    ensure!(cluster.pods_ready("app=watch", 2, seconds(30))?.len() == 2);
    cluster.kubectl(&["uncordon", "b"])?;
    cluster.kubectl(&["delete", "daemonset", "watch"]).map(drop)
}

fn stateful_sets(cluster: &Cluster) -> Result<()> {
    cluster.apply(STATEFUL_SET)?;
    cluster.kubectl(&["rollout", "status", "statefulset/db", "--timeout=90s"])?;
    let reach = |from: &str, to: &str| {
        let url = format!("http://{to}.db/");
        cluster.wait("response via the pod's DNS name", seconds(30), || {
            Ok(cluster.kubectl(&["exec", from, "--", "curl", "-sf", &url]).ok().map(drop))
        })
    };
    reach("db-0", "db-1")?;
    cluster.kubectl(&["exec", "db-0", "--", "sh", "-c", "echo kept >/data/file"])?;
    let old = cluster.get("pods db-0")?.remove(0);
    cluster.kubectl(&["delete", "pod", "db-0"])?;
    cluster.wait("replacement pod", seconds(60), || {
        let pods = cluster.get("pods -l app=db")?;
        let new = pods.iter().find(|pod| pod["metadata"]["name"] == "db-0");
        Ok(new
            .filter(|pod| pod["metadata"]["uid"] != old["metadata"]["uid"] && condition(pod, "Ready") == "True")
            .map(drop))
    })?;
    reach("db-1", "db-0")?;
    ensure!(cluster.kubectl(&["exec", "db-0", "--", "cat", "/data/file"])? == "kept\n", "the volume lost its data");
    cluster.kubectl(&["scale", "statefulset/db", "--replicas=1"])?;
    cluster.wait("scale-down to db-0", seconds(60), || {
        let pods = cluster.get("pods -l app=db")?;
        Ok((pods.len() == 1 && pods[0]["metadata"]["name"] == "db-0").then_some(()))
    })?;
    volume_expansion(cluster, old["spec"]["nodeName"].as_str().context("the pod's node")?)?;
    volume_deletion(cluster)?;
    ephemeral_and_image_volumes(cluster)
}

/// Expands a claim, and checks the node's volume and network stats for its pod.
fn volume_expansion(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.kubectl(&["exec", "db-0", "--", "sh", "-c", "head -c 3000000 /dev/urandom >/data/large"])?;
    let size = r#"{"spec":{"resources":{"requests":{"storage":"2Mi"}}}}"#;
    cluster.kubectl(&["patch", "pvc", "data-db-0", "-p", size])?;
    cluster.kubectl(&["wait", "pvc/data-db-0", "--for=jsonpath={.status.capacity.storage}=2Mi", "--timeout=20s"])?;
    cluster.wait("warning that usage exceeds capacity", seconds(30), || {
        let described = cluster.kubectl(&["describe", "pvc", "data-db-0"])?;
        Ok(described.contains("holds 3Mi, and its capacity is 2Mi").then_some(()))
    })?;
    let claim = r#"{namespace="default",persistentvolumeclaim="data-db-0"}"#;
    for (page, expected) in [
        ("metrics", &*format!("kubelet_volume_stats_capacity_bytes{claim} 2097152")),
        (
            "metrics/cadvisor",
            r#"container_network_receive_bytes_total{interface="eth0",namespace="default",pod="db-0"}"#,
        ),
        ("stats/summary", r#""pvcRef":{"name":"data-db-0","namespace":"default"}"#),
    ] {
        let page = cluster.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/{page}")])?;
        ensure!(page.contains(expected), "{expected} is not in {page}");
    }
    Ok(())
}

const SCRATCH_POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: scratch}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: c, image: 'busybox:latest', command: [sh, -c, 'echo x >/x/y; sleep 1000'], volumeMounts: [{name: x, mountPath: /x}, {name: web, mountPath: /web, subPath: bin}]}]
  volumes:
  - {name: web, image: {reference: 'nginx:latest'}}
  - name: x
    ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
";

/// Checks a generic ephemeral volume and an image volume.
fn ephemeral_and_image_volumes(cluster: &Cluster) -> Result<()> {
    cluster.apply(SCRATCH_POD)?;
    let ready = cluster.kubectl(&["wait", "pod/scratch", "--for=condition=Ready", "--timeout=60s"]);
    ready.with_context(|| cluster.kubectl(&["describe", "pod", "scratch"]).unwrap_or_default())?;
    ensure!(cluster.kubectl(&["get", "pvc", "scratch-x"])?.contains("Bound"));
    let output = cluster.kubectl(&["exec", "scratch", "--", "sh", "-c", "ls /web; touch /web/x 2>&1 || true"])?;
    ensure!(output.contains("busybox") && output.contains("Read-only"), "{output}");
    cluster.kubectl(&["delete", "pod", "scratch"])?;
    cluster.wait("no volume", seconds(60), || Ok(cluster.get("pv")?.is_empty().then_some(())))
}

/// A claim in use stays until its pod is gone, and then its data moves to the trash.
fn volume_deletion(cluster: &Cluster) -> Result<()> {
    let storage_dir = |worker: &str| cluster.path(worker).join("agent/storage");
    let count = || {
        ["a", "b"]
            .iter()
            .filter_map(|worker| std::fs::read_dir(storage_dir(worker)).ok())
            .flatten()
            .flatten()
            .filter(|entry| entry.path().is_dir() && !entry.file_name().to_string_lossy().starts_with(".trash+"))
            .count()
    };
    ensure!(count() == 2 && cluster.get("persistentvolumes")?.len() == 2, "{} directories", count());
    cluster.kubectl(&["delete", "pvc", "--all", "--wait=false"])?;
    cluster.wait("deletion of the unused claim", seconds(30), || Ok((cluster.get("pvc")?.len() == 1).then_some(())))?;
    ensure!(cluster.kubectl(&["exec", "db-0", "--", "cat", "/data/file"])? == "kept\n");
    cluster.kubectl(&["delete", "statefulset", "db"])?;
    cluster.wait("deletion of all volumes", seconds(60), || {
        Ok((cluster.get("persistentvolumes")?.is_empty() && count() == 0).then_some(()))
    })
}

/// A server, `isolated`, and two clients per node: [`POLICY`] admits `friend` but not `stranger`.
const POLICY_PODS: &str = "
apiVersion: v1
kind: Service
metadata: {name: isolated}
spec: {selector: {app: isolated}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: isolated, labels: {app: isolated}}
spec: {containers: [{name: web, image: 'nginx:latest', ports: [{name: web, containerPort: 80}]}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: friend}
spec:
  selector: {matchLabels: {app: friend}}
  template: {metadata: {labels: {app: friend}}, spec: {containers: [{name: c, image: 'nginx:latest'}]}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: stranger}
spec:
  selector: {matchLabels: {app: stranger}}
  template: {metadata: {labels: {app: stranger}}, spec: {containers: [{name: c, image: 'nginx:latest'}]}}
";

const POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: isolated}
spec:
  podSelector: {matchLabels: {app: isolated}}
  ingress: [{from: [{podSelector: {matchLabels: {app: friend}}}], ports: [{port: web}]}]
";

/// A NetworkPolicy admits the selected pods from both nodes, and no others.
fn network_policies(cluster: &Cluster) -> Result<()> {
    cluster.apply(POLICY_PODS)?;
    let wait_reachability = |app: &str, reaches: bool| {
        for caller in cluster.pods_ready(&format!("app={app}"), 2, seconds(60))? {
            let name = caller["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            let call = || cluster.kubectl(&["exec", &name, "--", "curl", "-sf", "-m", "1", "http://isolated/"]).is_ok();
            cluster.wait(&format!("{name} reaches it: {reaches}"), seconds(30), || {
                Ok((call() == reaches).then_some(()))
            })?;
        }
        Ok::<_, anyhow::Error>(())
    };
    wait_reachability("stranger", true)?;
    cluster.apply(POLICY)?;
    wait_reachability("stranger", false)?;
    wait_reachability("friend", true)?;
    check_trace(cluster, "stranger", Some("no rule of network policy default/isolated allows it in"))?;
    check_trace(cluster, "friend", None)?;
    let metrics = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/a/proxy/metrics"])?;
    let programmed = "kubeproxy_network_programming_duration_seconds_count ";
    let count = metrics.lines().find_map(|line| line.strip_prefix(programmed)?.parse::<u32>().ok());
    ensure!(count.is_some_and(|count| count > 0), "{metrics}");
    cluster.kubectl(&["delete", "networkpolicy", "isolated"])?;
    wait_reachability("stranger", true)?;
    cluster
        .kubectl(&["delete", "daemonset,pod,service", "friend", "stranger", "isolated", "--ignore-not-found"])
        .map(drop)
}

/// Checks that `minik8s trace` reports the expected denial, or none, for clients on both nodes.
fn check_trace(cluster: &Cluster, app: &str, denial: Option<&str>) -> Result<()> {
    for caller in cluster.pods_ready(&format!("app={app}"), 2, seconds(60))? {
        let from = format!("default/{}", caller["metadata"]["name"].as_str().unwrap_or_default());
        let mut command = cluster.client_host.command(binary()?.to_str().context("a path in UTF-8")?);
        command.args(["trace", &from, "default/isolated:80", "--kubeconfig"]).arg(cluster.kubeconfig());
        let output = command.output()?;
        let [stdout, error] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        let is_expected = output.status.success() == denial.is_none() && error.contains(denial.unwrap_or_default());
        ensure!(is_expected && stdout.contains("which is service default/isolated\n"), "{stdout}{error}");
    }
    Ok(())
}

const BUSY_DEPLOYMENT: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: busy}
spec:
  selector: {matchLabels: {app: busy}}
  template:
    metadata: {labels: {app: busy}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: c
          image: busybox:latest
          command: [sh, -c, 'while :; do :; done']
          resources: {requests: {cpu: 10m}, limits: {cpu: 50m}}
";

/// Checks `kubectl top`, and that the HPA scales up a busy Deployment.
fn autoscaling(cluster: &Cluster) -> Result<()> {
    cluster.apply(BUSY_DEPLOYMENT)?;
    cluster.pods_ready("app=busy", 1, seconds(60))?;
    cluster.kubectl(&["autoscale", "deployment", "busy", "--min=1", "--max=2", "--cpu-percent=50"])?;
    let top =
        cluster.wait("pod metrics", seconds(30), || Ok(cluster.kubectl(&["top", "pods", "-l", "app=busy"]).ok()))?;
    ensure!(top.lines().count() == 2 && top.contains("busy-"), "{top}");
    ensure!(cluster.kubectl(&["top", "nodes"])?.lines().count() == 3);
    cluster.pods_ready("app=busy", 2, seconds(90))?;
    cluster.kubectl(&["delete", "hpa,deployment", "busy"]).map(drop)
}

/// One device as a DRA driver on node `a` would publish it. No driver prepares it, so pods are only scheduled.
const DEVICES: &str = "
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec: {selectors: [{cel: {expression: \"device.attributes['v.com'].model == 'x1'\"}}]}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: a}
spec:
  driver: v.com
  nodeName: a
  pool: {name: a, generation: 1, resourceSliceCount: 1}
  devices: [{name: gpu-0, attributes: {model: {string: x1}}}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: gpu}
spec: {spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}}
";

const DEVICE_TAINT: &str = "
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {name: broken}
spec: {deviceSelector: {driver: v.com}, taint: {key: broken, effect: NoExecute}}
";

/// A device is allocated to one pod at a time, and to none while it is tainted.
fn dynamic_resources(cluster: &Cluster) -> Result<()> {
    cluster.apply(DEVICES)?;
    let wait_scheduling_result = |name: &str, expected: &str| {
        let path = "jsonpath={.spec.nodeName}{.status.conditions[?(@.type=='PodScheduled')].message}";
        cluster.wait(&format!("{name}: {expected}"), seconds(30), || {
            Ok((cluster.kubectl(&["get", "pod", name, "-o", path])? == expected).then_some(()))
        })
    };
    for name in ["first", "second"] {
        let claims = "resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]";
        let container = "{name: c, image: 'busybox:latest', resources: {claims: [{name: gpu}]}}";
        cluster.apply(&format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {{{claims}, containers: [{container}]}}"
        ))?;
        match name {
            "first" => wait_scheduling_result(name, "a")?,
            _ => wait_scheduling_result(name, "0/2 nodes are available: 2 cannot allocate all claims.")?,
        }
    }
    cluster.apply(DEVICE_TAINT)?;
    cluster.kubectl(&["wait", "--for=delete", "pod/first", "--timeout=30s"])?;
    cluster.wait("completed eviction in the rule's status", seconds(30), || {
        let rule = cluster.get("devicetaintrules broken")?.remove(0);
        Ok((rule["status"]["conditions"][0]["reason"] == "Completed").then_some(()))
    })?;
    wait_scheduling_result("second", "0/2 nodes are available: 2 cannot allocate all claims.")?;
    cluster.kubectl(&["delete", "devicetaintrule", "broken"])?;
    wait_scheduling_result("second", "a")?;
    cluster.kubectl(&["delete", "pod", "second", "--timeout=30s"])?;
    cluster.wait("no claims", seconds(30), || Ok(cluster.get("resourceclaims")?.is_empty().then_some(())))?;
    cluster.kubectl(&["delete", "deviceclasses,resourceslices,resourceclaimtemplates", "--all"]).map(drop)
}

/// The Service that [`INGRESS`] refers to.
const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata:
  name: new
spec:
  selector:
    app: new
  ports:
  - name: web
    port: 81
    targetPort: 80
";

const INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
    - host: shop.example.com
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: front, port: {number: 80}}}}
          - {path: /new, pathType: Prefix, backend: {service: {name: new, port: {name: web}}}}
";

/// An Ingress routes by host and path on the node's address. Nothing listens there until an Ingress exists.
fn ingress_routing(cluster: &Cluster) -> Result<()> {
    let address = &cluster.workers[0].host.address;
    let fetch = |scheme: &str, host: &str, path: &str| {
        cluster.client_host.sh(&format!("curl -sk --max-time 5 -H 'Host: {host}' {scheme}://{address}{path}"))
    };
    ensure!(fetch("http", "shop.example.com", "/").is_err());
    for (name, image) in [("front", "nginx:latest"), ("new", "nginx:2")] {
        cluster.kubectl(&["create", "deployment", name, &format!("--image={image}")])?;
    }
    cluster.kubectl(&["expose", "deployment", "front", "--port=80"])?;
    cluster.apply(SERVICE)?;
    cluster.apply(INGRESS)?;
    let wait_for_page = |scheme: &str, path: &str, expected: &str| {
        cluster.wait("a page", seconds(60), || {
            let page = fetch(scheme, "shop.example.com", path).unwrap_or_default();
            Ok(page.contains(expected).then_some(()))
        })
    };
    wait_for_page("http", "/", " saw")?;
    wait_for_page("http", "/new/things", "version-two-saw")?;
    wait_for_page("https", "/new", "version-two-saw")?;
    ensure!(fetch("http", "other.example.com", "/")?.contains("no Ingress or HTTPRoute matches"));
    // A new pod gets traffic even though connections to the first are pooled.
    cluster.kubectl(&["scale", "deployment", "front", "--replicas=2"])?;
    cluster.wait("responses from both pods", seconds(60), || {
        let pages: Vec<String> = (0..8).filter_map(|_| fetch("http", "shop.example.com", "/").ok()).collect();
        let pods: BTreeSet<&str> = pages.iter().filter_map(|page| Some(page.split_once(" saw ")?.0)).collect();
        Ok((pods.len() == 2).then_some(()))
    })?;
    cluster.wait("its address", seconds(20), || {
        Ok(cluster.kubectl(&["get", "ingress", "shop"])?.contains(address.as_str()).then_some(()))
    })?;
    cluster.kubectl(&["delete", "ingress", "shop"])?;
    cluster
        .wait("closed ingress port", seconds(20), || Ok(fetch("http", "shop.example.com", "/").is_err().then_some(())))
}

/// A Gateway on the nodes' addresses, with a route to the Services from the Ingress test.
const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: shop}
spec:
  gatewayClassName: minik8s
  listeners: [{name: web, port: 80, protocol: HTTP}, {name: more, port: 8088, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: shop}]
  hostnames: [shop.example.com]
  rules:
    - backendRefs: [{name: front, port: 80}]
    - matches: [{path: {type: PathPrefix, value: /new}}, {headers: [{name: version, value: two}]}]
      backendRefs: [{name: new, port: 81}]
";

/// A second Gateway with the same host name and port.
const SECOND_GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: late}
spec:
  gatewayClassName: minik8s
  listeners: [{name: web, port: 80, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: late}
spec:
  parentRefs: [{name: late}]
  rules: [{backendRefs: [{name: new, port: 81}]}]
";

/// The Gateway API works as soon as its CRDs are installed, and each Gateway gets an address.
fn gateway_routing(cluster: &Cluster) -> Result<()> {
    let address = &cluster.workers[0].host.address;
    let fetch = |url_suffix: &str, header: &str| {
        let line =
            format!("curl -s --max-time 5 -H 'Host: shop.example.com' -H '{header}' http://{address}{url_suffix}");
        cluster.client_host.sh(&line).unwrap_or_default()
    };
    let wait_for_page = |url_suffix: &str, header: &str, expected: &str| {
        cluster.wait("a page", seconds(60), || Ok(fetch(url_suffix, header).contains(expected).then_some(())))
    };
    cluster.apply(&gateway_crds())?;
    cluster.wait("a class", seconds(60), || {
        let class = cluster.get("gatewayclasses").unwrap_or_default();
        Ok(class.first().is_some_and(|class| condition(class, "Accepted") == "True").then_some(()))
    })?;
    cluster.apply(GATEWAY)?;
    wait_for_page("/", "version: one", " saw")?;
    wait_for_page(":8088/new/things", "version: one", "version-two-saw")?;
    wait_for_page("/", "version: two", "version-two-saw")?;
    cluster.apply(SECOND_GATEWAY)?;
    let second_gateway = cluster.wait("address for the second Gateway", seconds(60), || {
        let second_gateway = cluster.get("gateway late")?.remove(0);
        let address = second_gateway["status"]["addresses"][0]["value"].as_str().map(str::to_owned);
        Ok(address.filter(|_| condition(&second_gateway, "Programmed") == "True"))
    })?;
    let shop = cluster.get("gateway shop")?.remove(0)["status"]["addresses"].take();
    ensure!(
        second_gateway != *address && shop.to_string().contains(address.as_str()),
        "{second_gateway} beside {shop}"
    );
    cluster.wait("the other page", seconds(60), || {
        let url = format!("http://{second_gateway}/");
        let page = cluster.kubectl(&["exec", "deployment/front", "--", "curl", "-s", "--max-time", "5", &url]);
        Ok(page.unwrap_or_default().contains("version-two-saw").then_some(()))
    })?;
    cluster.kubectl(&["delete", "gateways,httproutes", "--all"])?;
    cluster.wait("closed gateway port", seconds(60), || Ok(fetch(":8088/", "x: y").is_empty().then_some(())))?;
    cluster.wait("deletion of the Gateways' Services", seconds(30), || {
        let services = cluster.get("services -l gateway.networking.k8s.io/gateway-name")?;
        Ok(services.is_empty().then_some(()))
    })
}
