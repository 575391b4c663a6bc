# Orders arrive over HTTPS, and any PostgreSQL client reads the totals. See docs/guide/access.md.
#   kubectl create secret generic shop-login --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f examples/kubernetes/shop.yaml
apiVersion: tiderace.dev/v1alpha1
kind: StreamingJob
metadata:
  name: shop
spec:
  sql:
    inline: |
      CREATE TABLE orders (
        customer STRING NOT NULL,
        amount DECIMAL(10, 2) NOT NULL
      ) WITH ('connector' = 'webhook', 'format' = 'json');

      CREATE MATERIALIZED VIEW totals AS
        SELECT customer, count(*) AS orders, sum(amount) AS total
        FROM orders
        GROUP BY customer;
  resources:
    cpu: 1
    memory: 512Mi
  storage:
    size: 1Gi # for checkpoints, and the log of acknowledged orders
  serving:
    roles:
      - name: shop
        passwordSecretRef: {name: shop-login, key: password}
        insert: [orders]
        select: [totals]
        monitor: true
