# source: https://github.com/gardener/gardener/pull/15717
# cause: Two containers of one pod both listen on their default port, 8080.
# check: logged dashboards 'Address in use'
# expect: already listens
apiVersion: v1
kind: Namespace
metadata: {name: shared-port}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: dashboards}
spec:
  selector: {matchLabels: {app: dashboards}}
  template:
    metadata: {labels: {app: dashboards}}
    spec:
      containers:
      - name: dashboard-sync
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! httpd -p ${HEALTH_PORT:-8080} 2>/dev/null; then
            echo "    self.socket.bind(self.server_address)"
            echo "OSError: [Errno 98] Address in use"
            exit 1
          fi
          exec sleep 999999
      - name: datasource-sync
        image: busybox:1
        command:
        - sh
        - -c
        - |
          if ! httpd -p ${HEALTH_PORT:-8080} 2>/dev/null; then
            echo "    self.socket.bind(self.server_address)"
            echo "OSError: [Errno 98] Address in use"
            exit 1
          fi
          exec sleep 999999
