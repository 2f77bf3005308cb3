# What kubectl 1.34.3, Helm 4.2.0 and k9s 0.50.18 send, for clients.sh. load/request.go describes the fields.
#
# Recorded with `load -varied -n 100 fill record`, and a kubeconfig for http://127.0.0.1:8001 with the namespace team-0.
# The server was kube-apiserver 1.34.3, with custom resources in place of metrics.k8s.io. Each program started with an
# empty discovery cache. The chart is that of `helm create web`, upgraded with `--set replicaCount=2`. k9s showed its
# pod, Deployment, Service, node and event views for some seconds each.
#
# Edits to the recording:
# - A request is listed only under the first command that sent it, whatever its timeout. One access review stands for
#   all. Helm's query for a release is listed twice: without and with a result.
# - Names, UIDs and Helm's release data are variables, which load/replay.go sets for each repetition.
# - OpenAPI requests lack their `hash`, which differs between servers.
# - Left out are discovery requests with If-None-Match, and k9s' two metrics lists, which `kubectl top` also reads.
# - `needs` is added. The log request expects 200; the recorded pod had no node, which gave 204.

headers:
- &discovery
  Accept: application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json
  Accept-Encoding: gzip
- &table
  Accept: application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json
  Accept-Encoding: gzip
- &json
  Accept: application/json
  Accept-Encoding: gzip
- &protobuf
  Accept: application/vnd.kubernetes.protobuf,application/json
  Accept-Encoding: gzip
- &protobuf-or-any
  Accept: application/vnd.kubernetes.protobuf, */*
  Accept-Encoding: gzip
- &any
  Accept: application/json, */*
  Accept-Encoding: gzip
- &protobuf-body
  Accept: application/vnd.kubernetes.protobuf,application/json
  Accept-Encoding: gzip
  Content-Type: application/vnd.kubernetes.protobuf
- &apply
  Accept: application/json
  Accept-Encoding: gzip
  Content-Type: application/apply-patch+yaml

commands:
- command: kubectl get all -A
  requests:
  - request: GET /api?timeout=32s
    headers: *discovery
  - request: GET /apis?timeout=32s
    headers: *discovery
  - request: GET /api/v1/pods?limit=500
    headers: *table
  - request: GET /api/v1/replicationcontrollers?limit=500
    headers: *table
  - request: GET /api/v1/services?limit=500
    headers: *table
  - request: GET /apis/apps/v1/daemonsets?limit=500
    headers: *table
  - request: GET /apis/apps/v1/deployments?limit=500
    headers: *table
  - request: GET /apis/apps/v1/replicasets?limit=500
    headers: *table
  - request: GET /apis/apps/v1/statefulsets?limit=500
    headers: *table
  - request: GET /apis/autoscaling/v2/horizontalpodautoscalers?limit=500
    headers: *table
  - request: GET /apis/batch/v1/cronjobs?limit=500
    headers: *table
  - request: GET /apis/batch/v1/jobs?limit=500
    headers: *table

- command: kubectl describe pod
  requests:
  - request: GET /api/v1/namespaces/team-0/pods/$POD
    headers: *json
  - request: GET /api/v1/namespaces/team-0/pods/$POD
    headers: *protobuf
  - request: GET /api/v1/namespaces/team-0/events?fieldSelector=involvedObject.name%3D$POD%2CinvolvedObject.namespace%3Dteam-0%2CinvolvedObject.uid%3D$POD_UID&limit=500
    headers: *protobuf

- command: kubectl describe deployment
  requests:
  - request: GET /apis/apps/v1/namespaces/team-0/deployments/$APP
    headers: *json
  - request: GET /apis/apps/v1/namespaces/team-0/deployments/$APP
    headers: *protobuf
  - request: GET /api/v1/namespaces/team-0/events?fieldSelector=involvedObject.name%3D$APP%2CinvolvedObject.namespace%3Dteam-0%2CinvolvedObject.kind%3DDeployment%2CinvolvedObject.uid%3D$APP_UID&limit=500
    headers: *protobuf
  - request: GET /apis/apps/v1/namespaces/team-0/replicasets?labelSelector=app%3D$APP&limit=500
    headers: *protobuf

- command: kubectl describe node
  requests:
  - request: GET /api/v1/nodes/$NODE
    headers: *json
  - request: GET /api/v1/nodes/$NODE
    headers: *protobuf
  - request: GET /api/v1/pods?fieldSelector=spec.nodeName%3D$NODE%2Cstatus.phase%21%3DSucceeded%2Cstatus.phase%21%3DFailed&limit=500
    headers: *protobuf
  - request: GET /api/v1/events?fieldSelector=involvedObject.name%3D$NODE%2CinvolvedObject.namespace%3D%2CinvolvedObject.kind%3DNode%2CinvolvedObject.uid%3D$NODE_UID&limit=500
    headers: *protobuf
  - request: GET /api/v1/events?fieldSelector=involvedObject.kind%3DNode%2CinvolvedObject.uid%3D$NODE%2CinvolvedObject.name%3D$NODE%2CinvolvedObject.namespace%3D&limit=500
    headers: *protobuf
  - request: GET /apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/$NODE
    headers: *protobuf

- command: kubectl top node
  requests:
  - request: GET /apis/metrics.k8s.io/v1beta1/nodes
    headers: *protobuf-or-any
    needs: metrics-server
  - request: GET /api/v1/nodes
    headers: *protobuf

- command: kubectl top pod -A
  requests:
  - request: GET /apis/metrics.k8s.io/v1beta1/pods
    headers: *protobuf-or-any
    needs: metrics-server

- command: kubectl logs
  requests:
  - request: GET /api/v1/namespaces/team-0/pods/$POD
    headers: *any
  - request: GET /api/v1/namespaces/load/pods/$REAL_POD/log?container=$REAL_POD
    headers: *any
    needs: kubelet

- command: k9s -A
  requests:
  - request: POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews
    headers: *protobuf-body
    status: 201
    body: {kind: SelfSubjectAccessReview, apiVersion: authorization.k8s.io/v1, metadata: {},
      spec: {resourceAttributes: {verb: list, version: v1, resource: namespaces}}, status: {allowed: false}}
  - request: GET /api/v1/namespaces
    headers: *protobuf
  - request: GET /version?timeout=2m0s
    headers: *any
  - request: GET /api/v1/nodes?allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&timeoutSeconds=414&watch=true
    headers: *json
  - request: GET /apis/apiextensions.k8s.io/v1/customresourcedefinitions?allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&timeoutSeconds=386&watch=true
    headers: *json
  - request: GET /api/v1/pods?allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&timeoutSeconds=582&watch=true
    headers: *json

- command: "k9s :deploy"
  requests:
  - request: GET /apis/apps/v1/deployments?allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&timeoutSeconds=411&watch=true
    headers: *json

- command: "k9s :svc"
  requests:
  - request: GET /api/v1/services?allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&timeoutSeconds=412&watch=true
    headers: *json

- command: "k9s :events"
  requests:
  - request: GET /apis/events.k8s.io/v1/events?allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&timeoutSeconds=459&watch=true
    headers: *json
  - request: GET /apis/events.k8s.io/v1/events?includeObject=Metadata
    headers: *table

- command: helm list -A
  requests:
  - request: GET /api/v1/secrets?labelSelector=owner%3Dhelm
    headers: *protobuf

- command: helm install
  requests:
  - request: GET /api/v1/namespaces/team-0/secrets?labelSelector=name%3D$RELEASE%2Cowner%3Dhelm
    headers: *protobuf
  - request: GET /openapi/v3?timeout=32s
    headers: *any
  - request: GET /openapi/v3/api/v1?timeout=32s
    headers: *json
  - request: GET /openapi/v3/apis/apps/v1?timeout=32s
    headers: *json
  - request: GET /api/v1/namespaces/team-0/serviceaccounts/$RELEASE-web
    headers: *json
    status: 404
  - request: GET /api/v1/namespaces/team-0/services/$RELEASE-web
    headers: *json
    status: 404
  - request: GET /apis/apps/v1/namespaces/team-0/deployments/$RELEASE-web
    headers: *json
    status: 404
  - request: POST /api/v1/namespaces/team-0/secrets
    headers: *protobuf-body
    status: 201
    body: {kind: Secret, apiVersion: v1, metadata: {name: sh.helm.release.v1.$RELEASE.v1,
      labels: {createdAt: "1798516985", name: $RELEASE, owner: helm, status: pending-install, version: "1"}},
      data: {release: $RELEASE_DATA}, type: helm.sh/release.v1}
  - request: PATCH /api/v1/namespaces/team-0/serviceaccounts/$RELEASE-web?fieldManager=helm&fieldValidation=Strict&force=false
    headers: *apply
    status: 201
    body: {apiVersion: v1, automountServiceAccountToken: true, kind: ServiceAccount,
      metadata: {annotations: {meta.helm.sh/release-name: $RELEASE, meta.helm.sh/release-namespace: team-0},
      labels: {app.kubernetes.io/instance: $RELEASE, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: web,
      app.kubernetes.io/version: "1.16.0", helm.sh/chart: web-0.1.0}, name: $RELEASE-web, namespace: team-0}}
  - request: PATCH /api/v1/namespaces/team-0/services/$RELEASE-web?fieldManager=helm&fieldValidation=Strict&force=false
    headers: *apply
    status: 201
    body: {apiVersion: v1, kind: Service, metadata: {annotations: {meta.helm.sh/release-name: $RELEASE,
      meta.helm.sh/release-namespace: team-0}, labels: {app.kubernetes.io/instance: $RELEASE,
      app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: web, app.kubernetes.io/version: "1.16.0",
      helm.sh/chart: web-0.1.0}, name: $RELEASE-web, namespace: team-0}, spec: {ports: [{name: http, port: 80,
      protocol: TCP, targetPort: http}], selector: {app.kubernetes.io/instance: $RELEASE, app.kubernetes.io/name: web},
      type: ClusterIP}}
  - request: PATCH /apis/apps/v1/namespaces/team-0/deployments/$RELEASE-web?fieldManager=helm&fieldValidation=Strict&force=false
    headers: *apply
    status: 201
    body: {apiVersion: apps/v1, kind: Deployment, metadata: {annotations: {meta.helm.sh/release-name: $RELEASE,
      meta.helm.sh/release-namespace: team-0}, labels: {app.kubernetes.io/instance: $RELEASE,
      app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: web, app.kubernetes.io/version: "1.16.0",
      helm.sh/chart: web-0.1.0}, name: $RELEASE-web, namespace: team-0}, spec: {replicas: 1,
      selector: {matchLabels: {app.kubernetes.io/instance: $RELEASE, app.kubernetes.io/name: web}},
      template: {metadata: {labels: {app.kubernetes.io/instance: $RELEASE, app.kubernetes.io/managed-by: Helm,
      app.kubernetes.io/name: web, app.kubernetes.io/version: "1.16.0", helm.sh/chart: web-0.1.0}},
      spec: {containers: [{image: "nginx:1.16.0", imagePullPolicy: IfNotPresent, livenessProbe: {httpGet: {path: "/",
      port: http}}, name: web, ports: [{containerPort: 80, name: http, protocol: TCP}],
      readinessProbe: {httpGet: {path: "/", port: http}}}], serviceAccountName: $RELEASE-web}}}}
  - request: PUT /api/v1/namespaces/team-0/secrets/sh.helm.release.v1.$RELEASE.v1
    headers: *protobuf-body
    body: {kind: Secret, apiVersion: v1, metadata: {name: sh.helm.release.v1.$RELEASE.v1,
      labels: {modifiedAt: "1798516985", name: $RELEASE, owner: helm, status: deployed, version: "1"}},
      data: {release: $RELEASE_DATA}, type: helm.sh/release.v1}

- command: helm upgrade
  requests:
  - request: GET /api/v1/namespaces/team-0/secrets?labelSelector=name%3D$RELEASE%2Cowner%3Dhelm
    headers: *protobuf
  - request: POST /api/v1/namespaces/team-0/secrets
    headers: *protobuf-body
    status: 201
    body: {kind: Secret, apiVersion: v1, metadata: {name: sh.helm.release.v1.$RELEASE.v2,
      labels: {createdAt: "1798516986", modifiedAt: "1798516985", name: $RELEASE, owner: helm, status: pending-upgrade,
      version: "2"}}, data: {release: $RELEASE_DATA}, type: helm.sh/release.v1}
  - request: GET /api/v1/namespaces/team-0/serviceaccounts/$RELEASE-web
    headers: *json
  - request: PATCH /api/v1/namespaces/team-0/serviceaccounts/$RELEASE-web?fieldManager=helm&fieldValidation=Strict&force=false
    headers: *apply
    body: {apiVersion: v1, automountServiceAccountToken: true, kind: ServiceAccount,
      metadata: {annotations: {meta.helm.sh/release-name: $RELEASE, meta.helm.sh/release-namespace: team-0},
      labels: {app.kubernetes.io/instance: $RELEASE, app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: web,
      app.kubernetes.io/version: "1.16.0", helm.sh/chart: web-0.1.0}, name: $RELEASE-web, namespace: team-0}}
  - request: GET /api/v1/namespaces/team-0/services/$RELEASE-web
    headers: *json
  - request: PATCH /api/v1/namespaces/team-0/services/$RELEASE-web?fieldManager=helm&fieldValidation=Strict&force=false
    headers: *apply
    body: {apiVersion: v1, kind: Service, metadata: {annotations: {meta.helm.sh/release-name: $RELEASE,
      meta.helm.sh/release-namespace: team-0}, labels: {app.kubernetes.io/instance: $RELEASE,
      app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: web, app.kubernetes.io/version: "1.16.0",
      helm.sh/chart: web-0.1.0}, name: $RELEASE-web, namespace: team-0}, spec: {ports: [{name: http, port: 80,
      protocol: TCP, targetPort: http}], selector: {app.kubernetes.io/instance: $RELEASE, app.kubernetes.io/name: web},
      type: ClusterIP}}
  - request: GET /apis/apps/v1/namespaces/team-0/deployments/$RELEASE-web
    headers: *json
  - request: PATCH /apis/apps/v1/namespaces/team-0/deployments/$RELEASE-web?fieldManager=helm&fieldValidation=Strict&force=false
    headers: *apply
    body: {apiVersion: apps/v1, kind: Deployment, metadata: {annotations: {meta.helm.sh/release-name: $RELEASE,
      meta.helm.sh/release-namespace: team-0}, labels: {app.kubernetes.io/instance: $RELEASE,
      app.kubernetes.io/managed-by: Helm, app.kubernetes.io/name: web, app.kubernetes.io/version: "1.16.0",
      helm.sh/chart: web-0.1.0}, name: $RELEASE-web, namespace: team-0}, spec: {replicas: 2,
      selector: {matchLabels: {app.kubernetes.io/instance: $RELEASE, app.kubernetes.io/name: web}},
      template: {metadata: {labels: {app.kubernetes.io/instance: $RELEASE, app.kubernetes.io/managed-by: Helm,
      app.kubernetes.io/name: web, app.kubernetes.io/version: "1.16.0", helm.sh/chart: web-0.1.0}},
      spec: {containers: [{image: "nginx:1.16.0", imagePullPolicy: IfNotPresent, livenessProbe: {httpGet: {path: "/",
      port: http}}, name: web, ports: [{containerPort: 80, name: http, protocol: TCP}],
      readinessProbe: {httpGet: {path: "/", port: http}}}], serviceAccountName: $RELEASE-web}}}}
  - request: PUT /api/v1/namespaces/team-0/secrets/sh.helm.release.v1.$RELEASE.v1
    headers: *protobuf-body
    body: {kind: Secret, apiVersion: v1, metadata: {name: sh.helm.release.v1.$RELEASE.v1,
      labels: {modifiedAt: "1798516985", name: $RELEASE, owner: helm, status: superseded, version: "1"}},
      data: {release: $RELEASE_DATA}, type: helm.sh/release.v1}
  - request: PUT /api/v1/namespaces/team-0/secrets/sh.helm.release.v1.$RELEASE.v2
    headers: *protobuf-body
    body: {kind: Secret, apiVersion: v1, metadata: {name: sh.helm.release.v1.$RELEASE.v2,
      labels: {modifiedAt: "1798516985", name: $RELEASE, owner: helm, status: deployed, version: "2"}},
      data: {release: $RELEASE_DATA}, type: helm.sh/release.v1}

- command: helm status
  requests:
  - request: GET /api/v1/namespaces/team-0/serviceaccounts/$RELEASE-web?includeObject=Object
    headers: *table
  - request: GET /api/v1/namespaces/team-0/services/$RELEASE-web?includeObject=Object
    headers: *table
  - request: GET /apis/apps/v1/namespaces/team-0/deployments/$RELEASE-web?includeObject=Object
    headers: *table
  - request: GET /api/v1/namespaces/team-0/pods?includeObject=Object&labelSelector=app.kubernetes.io%2Finstance%3D$RELEASE%2Capp.kubernetes.io%2Fname%3Dweb
    headers: *table
