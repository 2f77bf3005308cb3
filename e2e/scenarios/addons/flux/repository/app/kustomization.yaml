namespace: flux-demo
resources: [release.yaml]
configMapGenerator:
  - {name: settings, envs: [settings.env]}
  - {name: obsolete}
generatorOptions: {disableNameSuffixHash: true}
