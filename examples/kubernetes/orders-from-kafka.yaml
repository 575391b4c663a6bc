# Totals by customer from the topic `orders` to the topic `totals`, each order once, on three workers.
# Put in your brokers' address and user, then:
#   kubectl create secret generic kafka --from-file=password --from-file=ca.crt
apiVersion: tiderace.dev/v1alpha1
kind: StreamingJob
metadata:
  name: orders-from-kafka
spec:
  replicas: 3
  storage:
    size: 1Gi
    copies: 2 # each worker's state is also on another's volume, so any one node may be lost
  upgrade:
    mode: Savepoint # a change that would drop state waits for consent
  config:
    checkpoint.interval: 2 s # totals appear with each checkpoint
  sql:
    secrets:
      - {name: password, secret: kafka, key: password}
      - {name: ca, secret: kafka, key: ca.crt}
    inline: |
      CREATE TABLE orders (customer STRING, amount BIGINT) WITH (
        'connector' = 'kafka',
        'topic' = 'orders',
        'format' = 'json',
        'scan.startup.mode' = 'earliest-offset',
        'properties.bootstrap.servers' = 'kafka:9093',
        'properties.security.protocol' = 'SASL_SSL',
        'properties.sasl.mechanism' = 'SCRAM-SHA-512',
        'properties.sasl.username' = 'tiderace',
        'properties.sasl.password' = SECRET 'password',
        'properties.ssl.truststore.certificates' = SECRET 'ca'
      );

      CREATE TABLE totals (customer STRING, total BIGINT, orders BIGINT, PRIMARY KEY (customer) NOT ENFORCED) WITH (
        'connector' = 'upsert-kafka',
        'topic' = 'totals',
        'key.format' = 'raw',
        'value.format' = 'json',
        'sink.delivery-guarantee' = 'exactly-once',
        'properties.bootstrap.servers' = 'kafka:9093',
        'properties.security.protocol' = 'SASL_SSL',
        'properties.sasl.mechanism' = 'SCRAM-SHA-512',
        'properties.sasl.username' = 'tiderace',
        'properties.sasl.password' = SECRET 'password',
        'properties.ssl.truststore.certificates' = SECRET 'ca'
      );

      INSERT INTO totals SELECT customer, sum(amount), count(*) FROM orders GROUP BY customer;
