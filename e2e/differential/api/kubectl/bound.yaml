apiVersion: v1
kind: Pod
metadata: {name: alone, namespace: default}
spec: {nodeName: made-up, terminationGracePeriodSeconds: 0, containers: [{name: a, image: a}]}
