# Finds card numbers in generated messages, with a WebAssembly module from a ConfigMap.
#   kubectl create configmap text-functions --from-file=examples/functions/text.wat
#   kubectl apply -f examples/functions/streaming-job.yaml
#   kubectl logs -f -l tiderace.dev/job=card-numbers
apiVersion: tiderace.dev/v1alpha1
kind: StreamingJob
metadata:
  name: card-numbers
spec:
  sql:
    inline: |
      CREATE FUNCTION words(text STRING) RETURNS TABLE (word STRING, number INT)
        IMMUTABLE LANGUAGE wasm USING FILE '/functions/text.wat';
      CREATE FUNCTION is_card_number(text STRING) RETURNS BOOLEAN
        IMMUTABLE LANGUAGE wasm USING FILE '/functions/text.wat';

      CREATE TABLE messages (id BIGINT, body AS 'please charge ' || CAST(4000000000000000 + id AS STRING) || ' today')
      WITH ('connector' = 'datagen', 'rows-per-second' = '10', 'fields.id.min' = '1', 'fields.id.max' = '1000000');

      CREATE TABLE findings (id BIGINT, last_digits STRING) WITH ('connector' = 'print');

      INSERT INTO findings
        SELECT id, right(word, 4) FROM messages, LATERAL TABLE(words(body)) WHERE is_card_number(word);
  resources:
    cpu: 1
    memory: 512Mi
  storage:
    size: 1Gi
  template:
    spec:
      containers:
        - name: worker
          volumeMounts:
            - {name: functions, mountPath: /functions, readOnly: true}
      volumes:
        - name: functions
          configMap: {name: text-functions}
