#!/bin/bash
# Stands in for cert-manager's controller, in a pod. The solver follows pkg/issuer/acme/http of version 1.21.3.
#
# usage: issuer issue DIRECTORY-URL HOST SECRET          prints the new certificate chain
#        issuer begin|done|failed TYPE HOST TOKEN KEY    as uacme's hook
set -euo pipefail
readonly ACCOUNT=/var/run/secrets/kubernetes.io/serviceaccount CHALLENGE_PATH=/.well-known/acme-challenge
readonly SELF_CHECK_TIMEOUT_SECONDS=150

issue() { # DIRECTORY-URL HOST SECRET
  export DIRECTORY=$1
  cd "$(mktemp -d)"
  uacme --acme-url "$1" --confdir . --type EC --yes new >&2
  uacme --acme-url "$1" --confdir . --type RSA --hook "$0" issue "$2" >&2
  api PATCH api/v1 "secrets/$3?fieldManager=cert-manager" apply-patch+yaml >/dev/null <<YAML
apiVersion: v1
kind: Secret
metadata: {name: $3, annotations: {cert-manager.io/certificate-name: $3}}
type: kubernetes.io/tls
data: {tls.crt: $(base64 -w 0 "$2/cert.pem"), tls.key: $(base64 -w 0 "private/$2/key.pem")}
YAML
  cat "$2/cert.pem"
}

present() { # HOST TOKEN KEY
  local uid metadata service labels='{acme.cert-manager.io/http01-solver: "true"}'
  uid=$(create_challenge "$@" | jq -r .metadata.uid)
  metadata="generateName: cm-acme-http-solver-, labels: $labels, ownerReferences: [{name: $1, uid: $uid,
    apiVersion: acme.cert-manager.io/v1, kind: Challenge, controller: true, blockOwnerDeletion: true}]"
  api POST api/v1 pods <<YAML
metadata: {$metadata}
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  nodeSelector: {kubernetes.io/os: linux}
  restartPolicy: OnFailure
  terminationGracePeriodSeconds: 1
  securityContext: {runAsNonRoot: true, runAsUser: 65534, seccompProfile: {type: RuntimeDefault}}
  volumes: [{name: response, emptyDir: {}}]
  containers:
  - name: acmesolver
    image: busybox
    command: [sh, -ec, 'printf %s $3 >/www$CHALLENGE_PATH/$2; exec httpd -f -p 8089 -h /www']
    ports: [{name: http, containerPort: 8089}]
    resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {cpu: 100m, memory: 64Mi}}
    securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: response, mountPath: /www$CHALLENGE_PATH}]
YAML
  service=$(
    api POST api/v1 services <<YAML | jq -r .metadata.name
metadata: {$metadata}
spec: {type: NodePort, selector: $labels, ports: [{name: http, port: 8089}]}
YAML
  )
  api POST apis/networking.k8s.io/v1 ingresses <<YAML
metadata: {$metadata, annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: '0.0.0.0/0,::/0'}}
spec:
  ingressClassName: minik8s
  rules:
  - host: $1
    http:
      paths: [{path: $CHALLENGE_PATH/$2, pathType: Exact, backend: {service: {name: $service, port: {number: 8089}}}}]
YAML
}

create_challenge() { # HOST TOKEN KEY
  api POST apis/acme.cert-manager.io/v1 challenges <<YAML
apiVersion: acme.cert-manager.io/v1
kind: Challenge
metadata: {name: $1}
spec:
  type: HTTP-01
  dnsName: $1
  token: '$2'
  key: '$3'
  # uacme does not pass these URLs to its hook.
  url: $DIRECTORY
  authorizationURL: $DIRECTORY
  issuerRef: {name: pebble}
  solver: {http01: {ingress: {ingressClassName: minik8s}}}
YAML
}

self_check() { # HOST TOKEN KEY
  local response
  until response=$(curl --silent --show-error --max-time 5 "http://$1$CHALLENGE_PATH/$2" 2>&1) &&
    [ "$response" = "$3" ]; do
    [ $SECONDS -lt $SELF_CHECK_TIMEOUT_SECONDS ] || { echo "the self check failed: $response" >&2; return 1; }
    sleep 1
  done
}

# Sends standard input to a resource in the pod's namespace.
api() { # METHOD API-PATH RESOURCE [MEDIA-SUBTYPE]
  local response
  response=$(curl --silent --show-error --fail-with-body --max-time 60 --cacert $ACCOUNT/ca.crt --request "$1" \
    --oauth2-bearer "$(<$ACCOUNT/token)" --header "Content-Type: application/${4:-yaml}" --data-binary @- \
    "https://kubernetes.default.svc/$2/namespaces/$(<$ACCOUNT/namespace)/$3") || { echo "$response" >&2; return 1; }
  echo "$response"
}

case $1 in
issue) issue "${@:2}" ;;
begin)
  [ "$2" = http-01 ] || exit 1
  present "${@:3}" >/dev/null
  self_check "${@:3}"
  ;;
done | failed) api DELETE apis/acme.cert-manager.io/v1 "challenges/$3" </dev/null >/dev/null ;;
esac
