# The fields of `self`, and their values.
properties:
  flag: {type: boolean}
  count: {type: integer}
  absent: {type: integer}
  a-b: {type: integer}
  ratio: {type: number}
  text: {type: string, maxLength: 40}
  unbounded: {type: string}
  choice: {type: string, enum: [b, a-longer-choice]}
  nothing: {type: string, nullable: true, maxLength: 5}
  namespace: {type: string, maxLength: 9}
  port: {x-kubernetes-int-or-string: true, maxLength: 15}
  percent: {x-kubernetes-int-or-string: true, maxLength: 4}
  data: {type: string, format: byte, maxLength: 30}
  time: {type: string, format: date-time}
  date: {type: string, format: date}
  timeout: {type: string, format: duration}
  numbers: {type: array, maxItems: 7, items: {type: integer}}
  empty: {type: array, maxItems: 3, items: {type: number}}
  matrix: {type: array, maxItems: 3, items: {type: array, maxItems: 4, items: {type: integer}}}
  words: {type: array, maxItems: 5, items: {type: string, maxLength: 12}}
  set: {type: array, maxItems: 4, x-kubernetes-list-type: set, items: {type: string, maxLength: 6}}
  items:
    type: array
    maxItems: 6
    x-kubernetes-list-type: map
    x-kubernetes-list-map-keys: [name]
    items: {type: object, required: [name], properties: {name: {type: string, maxLength: 8}, count: {type: integer}}}
  labels: {type: object, maxProperties: 8, additionalProperties: {type: string, maxLength: 20}}
  limits: {type: object, additionalProperties: {type: integer}}
  holes: {type: object, maxProperties: 2, additionalProperties: {type: string, maxLength: 3, nullable: true}}
  unset: {type: object, properties: {name: {type: string, maxLength: 3}}}
  resource: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
  nested:
    type: object
    properties:
      inner: {type: object, properties: {name: {type: string, maxLength: 30}}}
      tags: {type: array, items: {type: string, maxLength: 5}}
      annotations: {type: object, maxProperties: 3, additionalProperties: {type: string, maxLength: 25}}
  # These select the expressions that run, and use up their budget.
  probe: {type: integer}
  page: {type: integer}
  onlyRule: {type: integer}
  onlyVariable: {type: integer}
  padding: {type: string, maxLength: 2500}
  tail: {type: array, maxItems: 500, items: {type: integer}}
value:
  flag: true
  count: 5
  a-b: 2
  ratio: 0.75
  text: hello Kubernetes 123
  unbounded: a,b,,c
  choice: b
  nothing: null
  namespace: default
  port: 2
  percent: 50%
  data: YWJj
  time: "2021-03-14T01:30:00+02:00"
  date: "2020-12-31"
  timeout: 90s
  numbers: [3, 1, 2, 1]
  empty: []
  matrix: [[1, 2], [], [3]]
  words: [b, a, hello world]
  set: [l, a]
  items: [{name: a, count: 1}, {name: b}]
  labels: {a: hello, b: "", a-b: c}
  limits: {a: 1, b: 0}
  holes: {a: l, b: null}
  resource: {apiVersion: example.com/v1, kind: Thing, metadata: {name: thing}}
  nested: {inner: {name: inner}, tags: [a, l], annotations: {a: b}}
  probe: -1
  page: -1
  onlyRule: -1
  onlyVariable: -1
