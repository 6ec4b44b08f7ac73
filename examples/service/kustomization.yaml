# `deployment.yaml` under a name of your own: change the three marked values, and run `kubectl apply -k .`.
resources: [deployment.yaml]
patches:
  - target: { name: orders }
    patch: '[{ "op": "replace", "path": "/metadata/name", "value": "orders" }]' # the name of all objects, and of the Lease
labels:
  - pairs: { app: orders } # the labels
    includeSelectors: true
images:
  - { name: localhost/orders, newName: localhost/orders, newTag: 0.1.0 } # the image

# The Lease is named after the Deployment. An overlay that adds a prefix must repeat this, or two services in one namespace share a leader.
replacements:
  - source: { kind: Deployment, fieldPath: metadata.name }
    targets:
      - select: { kind: Role }
        fieldPaths: [rules.1.resourceNames.0]
      - select: { kind: Deployment }
        fieldPaths: ["spec.template.spec.containers.0.env.[name=ORDERS_REGISTER].value"]
        options: { delimiter: ":", index: 1 }
