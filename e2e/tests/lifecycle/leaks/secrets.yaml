# A name in double angle brackets stands for its marker.
apiVersion: v1
kind: ServiceAccount
metadata: {name: web}
---
apiVersion: v1
kind: Secret
metadata: {name: token, annotations: {kubernetes.io/service-account.name: web}}
type: kubernetes.io/service-account-token
---
apiVersion: v1
kind: Secret
metadata: {name: values}
stringData: {env: "<<a Secret in env>>", host: "<<a host name>>"}
---
apiVersion: v1
kind: Secret
metadata: {name: variables}
stringData: {FROM: "<<a Secret in envFrom>>"}
---
apiVersion: v1
kind: Secret
metadata: {name: files}
stringData: {file: "<<a Secret in a volume>>"}
---
apiVersion: v1
kind: Secret
metadata: {name: deleted}
stringData: {key: "<<a deleted Secret>>"}
---
apiVersion: v1
kind: Secret
metadata: {name: pull}
type: kubernetes.io/dockerconfigjson
stringData:
  .dockerconfigjson: '{"auths": {"docker.io": {"username": "u", "password": "<<an image pull secret>>"}}}'
---
apiVersion: v1
kind: Secret
metadata: {name: users}
stringData: {auth: "ann:{PLAIN}<<an Ingress's password>>"}
---
apiVersion: v1
kind: Secret
metadata: {name: repository}
stringData: {username: u, password: "<<a HelmChart's authSecret>>"}
---
apiVersion: v1
kind: Secret
metadata: {name: bootstrap-token-abcdef, namespace: kube-system}
type: bootstrap.kubernetes.io/token
stringData: {token-id: abcdef, token-secret: "<<a bootstrap token>>", usage-bootstrap-authentication: "true"}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web-control-needle}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      terminationGracePeriodSeconds: 0
      imagePullSecrets: [{name: pull}]
      volumes: [{name: files, secret: {secretName: files}}]
      containers:
        - name: web
          image: nginx
          imagePullPolicy: IfNotPresent
          # curl reads the name from its input, so the pod itself shows it nowhere.
          command:
            - sh
            - -c
            - |
              echo control-needle
              nginx &
              while :; do echo "url=http://$HOST.default.svc.cluster.local./" | curl -s -m 2 -K -; sleep 2; done
          env:
            - {name: VALUE, valueFrom: {secretKeyRef: {name: values, key: env}}}
            - {name: HOST, valueFrom: {secretKeyRef: {name: values, key: host}}}
          envFrom: [{secretRef: {name: variables}}]
          volumeMounts: [{name: files, mountPath: /files}]
---
# It names a key that its Secret lacks, so the node and the doctor report on that Secret.
apiVersion: apps/v1
kind: Deployment
metadata: {name: broken-control-needle}
spec:
  selector: {matchLabels: {app: broken}}
  template:
    metadata: {labels: {app: broken}}
    spec:
      containers:
        - name: broken
          image: nginx
          imagePullPolicy: IfNotPresent
          env: [{name: VALUE, valueFrom: {secretKeyRef: {name: values, key: absent}}}]
