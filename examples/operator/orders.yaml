# Work for the operator. The value of the label is the share, which only `shares.rs` reads.
apiVersion: v1
kind: ConfigMap
metadata: { name: chairs, labels: { example.org/order: "0" } }
data: { wanted: "10000" }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: lamps, labels: { example.org/order: "1" } }
data: { wanted: "10000" }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: tables, labels: { example.org/order: "2" } }
data: { wanted: "10000" }
