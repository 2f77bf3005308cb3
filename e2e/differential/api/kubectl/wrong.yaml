apiVersion: v1
kind: Service
metadata: {name: Wrong_name}
spec: {type: Nonsense, ports: [{port: 70000}], unknown: 1}
