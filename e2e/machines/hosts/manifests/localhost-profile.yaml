apiVersion: v1
kind: Pod
metadata: {name: localhost-profile}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'cat /proc/self/attr/current; touch /tmp/allowed /tmp/denied; exec sleep 86400']
    securityContext: {appArmorProfile: {type: Localhost, localhostProfile: e2e-deny-write}}
